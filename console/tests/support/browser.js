// Chromium, driven by the keyboard alone, so that every test also shows that its actions need no mouse.

import assert from "node:assert/strict";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { TIMEOUT_MS, run, until } from "./cluster.js";

const browsers = new WeakMap();

/** Opens the console of `node`, and logs in if it is secure. `t` fails on a script error or a request to another origin. */
export async function openConsole(t, node, hash = "", user = node.secure && "ada") {
  if (!browsers.has(t)) {
    const executablePath = process.env.CHROMIUM ?? (await run("sh", ["-c", "command -v chromium"])).trim();
    const args = [
      "--disable-gpu",
      "--disable-quic",
      "--no-proxy-server",
      "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*",
    ];
    const [browser, faults] = [await chromium.launch({ executablePath, args }), []];
    browsers.set(t, { browser, faults });
    t.after(() => browser.close().then(() => assert.deepEqual(faults, [])));
  }
  const { browser, faults } = browsers.get(t);
  const page = await browser.newPage({
    ignoreHTTPSErrors: true,
    viewport: { width: 1280, height: 860 },
    permissions: ["clipboard-read", "clipboard-write"],
  });
  page.setDefaultTimeout(TIMEOUT_MS);
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("dialog", (dialog) => (dialog.type() === "beforeunload" || faults.push(dialog.message())) && dialog.accept());
  page.on(
    "console",
    (message) => /Content Security Policy|Trusted/.test(message.text()) && faults.push(message.text()),
  );
  page.on(
    "request",
    (request) =>
      request.redirectedFrom() ||
      new URL(request.url()).origin === new URL(node.url).origin ||
      faults.push(request.url()),
  );
  await page.goto(`${node.url}/${hash}`);
  const tab = new Tab(page);
  if (user) await tab.logIn(user);
  return tab;
}

class Tab {
  constructor(page) {
    this.page = page;
    // Only the topmost dialog takes input.
    this.scope = page.locator("body:not(:has(dialog[open])), dialog[open]").last();
  }

  role = (role, name) => this.scope.getByRole(role, { name, exact: true });
  field = (label) => this.scope.getByLabel(label, { exact: true }).and(this.page.locator("input, textarea"));
  type = (label, text) => this.field(label).fill(text);
  see = (text) => this.page.getByText(text).filter({ visible: true }).first().waitFor();
  seeNo = (text) => this.page.getByText(text).first().waitFor({ state: "detached" });
  seeValue = (text) => until(async () => assert.equal(await this.role("region", "Value").textContent(), text));
  seeAll = (selector, texts) =>
    until(async () => assert.deepEqual(await this.page.locator(selector).allTextContents(), texts));
  seeTree = (names) => this.seeAll("[role=treeitem] span", names);

  go(hash) {
    return this.page.evaluate(
      (to) =>
        new Promise((resolve) => {
          if (location.hash === to) return resolve();
          addEventListener("hashchange", () => resolve(), { once: true });
          location.hash = to;
        }),
      hash,
    );
  }

  async keys(...keys) {
    for (const key of keys) await this.page.keyboard.press(key);
  }

  async press(name, role = "button") {
    const control = this.role(role, name);
    assert.equal(await control.evaluate((it) => it.tabIndex), 0, `${name} must be in the tab order`);
    await control.press(role === "checkbox" ? "Space" : "Enter");
  }

  /** Fills in the topmost dialog, submits it and waits until it is gone. */
  async submit(name, fields = {}) {
    const dialog = await this.page
      .locator("dialog[open]")
      .filter({ has: this.page.getByRole("button", { name, exact: true }) })
      .elementHandle();
    for (const [label, text] of Object.entries(fields)) await this.type(label, text);
    await this.press(name);
    await until(async () => assert.equal(await dialog.evaluate((it) => it.isConnected && it.textContent), false));
  }

  logIn = (user) => this.submit("Log in", { "User name": user, Password: `${user}-password` });

  async edit(text) {
    await this.press("Edit");
    await this.type("Value", text);
  }

  async save() {
    await this.keys("Control+s");
    await this.role("button", "Edit").waitFor();
  }

  async copied(label) {
    await this.page.evaluate(() => navigator.clipboard.writeText(""));
    await this.press(label);
    const read = () => this.page.evaluate(() => navigator.clipboard.readText());
    await until(async () => (await read()) !== "");
    return read();
  }

  async downloaded(label) {
    const [download] = await Promise.all([this.page.waitForEvent("download"), this.press(label)]);
    return download.path();
  }

  /** A headless tab is never hidden, so this imitates it. */
  setHidden(value) {
    return this.page.evaluate((hidden) => {
      Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, value);
  }

  async accessibilityViolations() {
    if (!(await this.page.evaluate(() => "axe" in window))) await this.page.evaluate(axe.source);
    const { violations } = await this.page.evaluate(() => window.axe.run({ preload: false }));
    return violations.flatMap(({ id, nodes }) =>
      nodes.map((it) => `${id}: ${it.html.slice(0, 160)} ${it.failureSummary}`),
    );
  }
}
