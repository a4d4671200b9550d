import assert from "node:assert/strict";
import fs from "node:fs";
import os from "node:os";
import { test } from "node:test";
import { openConsole } from "../support/browser.js";
import { run, startCluster, until } from "../support/cluster.js";

test("a watch resumes after a hidden tab and a restart, and keeps the last 1,000 changes", async (t) => {
  const [node] = await startCluster(t, { secure: true });
  const tab = await openConsole(t, node, "#/watch/w");
  await tab.see("Live");
  await node.put("w1", "v");
  await tab.see("1 change");
  await tab.setHidden(true);
  await until(async () => /^conuredb_watchers 0$/m.test(await node.call("GET", "/metrics")));
  await node.put("w2", "v");
  await tab.setHidden(false);
  await tab.press("Pause");
  await node.kill();
  await node.start();
  await until(() => node.get("w1"));
  await node.put("w3", "v");
  await tab.see("3 changes");
  assert.equal(await tab.role("link", "w3").count(), 0);
  await tab.press("Resume");
  await tab.seeAll(".events a", ["w3", "w2", "w1"]);
  await node.putMany(1000, (index) => `w/${index}`);
  await tab.see("1,003 changes");
  await tab.type("Filter", "w3");
  await tab.see("No change matches");
  await tab.type("Filter", "w/777");
  await tab.press("w/777", "link");
  await tab.seeValue("v");
});

test("a hidden tab sends no requests", async (t) => {
  const [node] = await startCluster(t);
  const tab = await openConsole(t, node);
  await tab.page.clock.install();
  await tab.page.addInitScript(() => {
    const send = fetch;
    window.sentHidden = 0;
    window.fetch = (...args) => ((window.sentHidden += document.hidden), send(...args));
  });
  await tab.page.reload();
  for (const [hash, text] of Object.entries({
    "#/cluster": "Healthy",
    "#/keys/k": "does not exist",
    "#/leases": "No leases",
  })) {
    await tab.go(hash);
    await tab.see(text);
    await tab.setHidden(true);
    await tab.page.clock.runFor(30_000);
    await Promise.all([tab.page.waitForRequest("**/readyz"), tab.setHidden(false)]);
  }
  assert.equal(await tab.page.evaluate(() => window.sentHidden), 0);
});

test("revoking the holder's lease passes a lock to its waiter", async (t) => {
  const [node] = await startCluster(t);
  const ids = [];
  for (const name of ["lock/deploy", "lock/deploy", "of-etcd"]) {
    const { id } = await node.json("POST", "/leases?ttl=1h");
    await node.put(`${name}/${id}`, ["host-`7`", "x".repeat(81), ""][ids.length], `&lease=${id}`);
    ids.push(id);
  }
  const tab = await openConsole(t, node, "#/leases");
  await tab.seeAll("[aria-label=Locks] a", ["lock/deploy", ids[0], ids[1], "of-etcd", ids[2]]);
  await tab.seeAll("[data-label=Holder]", ["host-`7`", "No value"]);
  await tab.go(`#/leases/${ids[0]}`);
  await tab.press(`Revoke ${ids[0]}`);
  await tab.see("This deletes 1 key.");
  await tab.submit("Revoke", { [`Type ${ids[0]} to confirm`]: ids[0] });
  await tab.seeAll("[aria-label=Locks] [data-label=Lease]", ids.slice(1));
  await tab.seeAll("[data-label=Holder]", [`${"x".repeat(80)}…`, "No value"]);
});

test("a downloaded backup restores with the commands on the page", async (t) => {
  const key = "a".repeat(64);
  const [node] = await startCluster(t, { secure: true, flags: [`--encryption-key-command=echo ${key}`] });
  await node.put("k", "v");
  const tab = await openConsole(t, node, "#/backup");
  const [download, path] = await Promise.all([tab.page.waitForEvent("download"), tab.downloaded("Download backup")]);
  fs.copyFileSync(path, `${node.dir}/${download.suggestedFilename()}`);
  fs.writeFileSync(`${node.dir}/KEY_FILE`, key);
  await tab.see(`--from ${download.suggestedFilename()}`);
  const commands = await tab.page.locator("pre").last().textContent();
  assert.match(await run("sh", ["-ec", commands], { cwd: node.dir }), /sound and complete/);
});

test("undo restores a deleted prefix from the continuous backup", async (t) => {
  const bucket = fs.mkdtempSync(`${os.tmpdir()}/conure-bucket-`);
  const flags = [`--backup-to=${bucket}`, "--set=storage.history_max_changes=1"];
  const [node] = await startCluster(t, { secure: true, flags });
  t.after(() => fs.rmSync(bucket, { recursive: true }));
  await until(async () => (await node.json("GET", "/status")).backup.state === "ok");
  for (let number = 0; number < 20; number++) await node.put(`app/${number}`, "é");
  const { revision } = await node.json("DELETE", "/kv?prefix=app/");
  await node.put("app/0", "newer");
  const tab = await openConsole(t, node, "#/backup");
  await tab.see(bucket);
  await tab.see(/revision \d+, at 20/);
  await tab.role("heading", "Restorable times").waitFor();
  await tab.page.setViewportSize({ width: 360, height: 860 });
  const lines = await tab.page.locator("time").evaluateAll((all) => all.map((it) => it.getClientRects().length));
  assert.deepEqual(lines, [1, 1, 1]);
  assert.ok(await tab.page.locator("html").evaluate((it) => it.scrollWidth <= it.clientWidth));
  await tab.press("Undo a delete");
  assert.deepEqual(await tab.accessibilityViolations(), []);
  await tab.submit("Restore keys", { Prefix: "app/", "Revision or time": `${revision - 1}` });
  await tab.see("19 keys restored, 1 skipped.");
  const { items } = await node.json("GET", "/kv?prefix=app/");
  assert.deepEqual(
    items.map((item) => item.value),
    ["newer", ...Array(19).fill("é")],
  );
});

test("each page links to a part of the manual that the node serves", async (t) => {
  const [node] = await startCluster(t, { secure: true });
  const tab = await openConsole(t, node);
  const targets = new Set();
  for (const [view, title] of Object.entries({
    cluster: "Cluster",
    keys: "Keys",
    watch: "Watch",
    leases: "Leases and locks",
    access: "Access",
    backup: "Backup",
  })) {
    await tab.go(`#/${view}`);
    await tab.role("heading", title).waitFor();
    const [manual] = await Promise.all([tab.page.waitForEvent("popup"), tab.press("Manual", "link")]);
    await manual
      .locator(new URL(manual.url()).hash || "main h1")
      .first()
      .waitFor();
    targets.add(manual.url());
    await manual.close();
  }
  assert.equal(targets.size, 6);
});

test("problems look as severe as they are, and messages show code instead of backticks", async (t) => {
  const [node] = await startCluster(t);
  const tab = await openConsole(t, node, "#/keys");
  const problems = ["critical", "warning", "notice"].map((severity) => ({ severity, detail: "`a`", remedy: "`b` `" }));
  const json = { verdict: "degraded", summary: "Degraded: `c`", problems, members: [] };
  await tab.page.route("**/cluster/health", (route) => route.fulfill({ json }));
  await tab.page.route("**/leases?*", (route) => route.fulfill({ status: 409, json: { detail: "set `d`" } }));
  await tab.go("#/cluster");
  await tab.seeAll(".verdict code, .problems .bad code, .problems .warning code", ["c", "a", "b", "a", "b"]);
  await tab.seeAll(".problems .info p", ["b `"]);
  await tab.go("#/leases");
  await tab.seeAll("[role=alert] code", ["d"]);
});
