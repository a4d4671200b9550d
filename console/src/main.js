// The frame around the pages: routing, navigation, the connection banner and keyboard shortcuts.
//
// Imports point down: `pages` use `ui`, which uses `api`, which uses `lib`. Only `lib` runs without a browser.

import { connection, credentials, startProbing } from "./api/http.js";
import { scopes } from "./api/schedule.js";
import { IS_COMPANION, loadSession, logOut, session } from "./api/session.js";
import { escape, percentDecode } from "./lib/bytes.js";
import { sentence, time } from "./lib/format.js";
import { accessPage } from "./pages/access.js";
import { backupPage } from "./pages/backup.js";
import { clusterPage } from "./pages/cluster.js";
import { keysPage } from "./pages/keys.js";
import { leasesPage } from "./pages/leases.js";
import { watchPage } from "./pages/watch.js";
import { dialog } from "./ui/dialog.js";
import { byId, fill, h, patch } from "./ui/dom.js";
import { askForLogin } from "./ui/login.js";
import { button, empty, href, icon, load, pageHeader, withCode } from "./ui/widgets.js";

/**
 * @typedef {(argument: string, view: string) => void} ShowView
 * @typedef {object} Page
 * @property {string} title
 * @property {string[]} views the first segments of its URLs
 * @property {(root: HTMLElement, signal: AbortSignal) => ShowView | void} mount
 * @property {() => boolean} isOffered
 */

const mayRead = () => session.readable.length > 0;

/** @type {Page[]} */
const PAGES = [
  { title: "Cluster", views: ["cluster"], mount: clusterPage, isOffered: () => session.permissions.monitor },
  { title: "Keys", views: ["keys", "history", "folder", "new"], mount: keysPage, isOffered: mayRead },
  { title: "Watch", views: ["watch"], mount: watchPage, isOffered: mayRead },
  { title: "Leases", views: ["leases"], mount: leasesPage, isOffered: () => !session.isKvs && mayRead() },
  {
    title: "Access",
    views: ["access"],
    mount: accessPage,
    isOffered: () => !session.isKvs && session.permissions.admin,
  },
  { title: "Backup", views: ["backup"], mount: backupPage, isOffered: () => session.permissions.backup },
];

const SHORTCUTS = {
  "/": "Search",
  "↑ ↓": "Move in the tree",
  "← →": "Close or open a folder",
  Enter: "Open the key",
  n: "New key",
  e: "Edit the key",
  "Ctrl S": "Save",
  Esc: "Go back",
  "?": "Show this list",
};

const main = byId("main");
const nextScope = scopes();

/** @type {{page: Page, show: ShowView | void} | undefined} */
let current;

function route() {
  const [, view = "", encoded = ""] = location.hash.match(/^#\/([^/]*)\/?(.*)/) ?? [];
  const [argument, offered] = [percentDecode(encoded), PAGES.filter((it) => it.isOffered())];
  const page = offered.find((it) => it.views.includes(view));
  if (!view && offered.length) return location.replace(href(offered[0].views[0]));
  patch(
    byId("nav"),
    offered.map((it) =>
      h("a", { href: href(it.views[0]), "aria-current": it === page && "page" }, icon(it.views[0]), it.title),
    ),
  );
  document.title = [escape(argument), page?.title, "ConureDB"].filter(Boolean).join(" · ");
  if (!page || page !== current?.page) {
    const [root, signal] = [h("div", `page ${page?.views[0] ?? ""}`), nextScope()];
    fill(main, root);
    main.focus();
    current = page && { page, show: page.mount(root, signal) };
    if (!page)
      fill(
        root,
        pageHeader("Not available", "CONSOLE.md"),
        empty("There is no such page for you on this node", "Choose another page, or ask an admin for a role."),
      );
  }
  current?.show?.(argument, view);
}

function renderFrame() {
  const { node, lostAt, notReady, redirects } = connection;
  const warning = notReady
    ? `${node} is not ready. ${sentence(notReady)} Keys are read from its local copy and may be out of date.`
    : redirects &&
      `${node} has follower_mode: redirect. Unless it leads, keys may be out of date and cannot be changed here.`;
  const lost =
    lostAt > 0 &&
    `${node || "The node"} has been unreachable since ${time(lostAt)}. Reconnecting; unsaved edits are kept.`;
  patch(byId("banner"), (lost || warning) && h("p", lost ? "bad" : "warning", withCode(`${lost || warning}`)));
  patch(
    byId("account"),
    h("small", "clip", session.user ? `${session.user} on ${node}` : node && `Served by ${node}`),
    button(icon("theme"), toggleTheme, { class: "small", "aria-label": "Switch theme", title: "Switch theme" }),
    button("?", showShortcuts, { class: "small", "aria-label": "Keyboard shortcuts", "aria-keyshortcuts": "?" }),
    credentials.token
      ? button("Log out", () => logOut().then(() => location.replace(location.pathname)), {
          class: "small",
          title: session.isKvs && !IS_COMPANION && "This browser forgets the login. A KVS node cannot revoke it.",
        })
      : session.user && button("Log in", () => askForLogin(false), { class: "small" }),
  );
}

function toggleTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  localStorage.setItem("theme", (dataset.theme = isDark ? "light" : "dark"));
}

function showShortcuts() {
  const items = Object.entries(SHORTCUTS).flatMap(([keys, text]) => [
    h(
      "dt",
      {},
      keys.split(" ").map((it) => h("kbd", {}, it)),
    ),
    h("dd", {}, text),
  ]);
  dialog("Keyboard shortcuts", {}, h("dl", "shortcuts", items));
}

/** Activates the last element that declares the pressed key in `aria-keyshortcuts`. @param {KeyboardEvent} event */
function handleShortcut(event) {
  if (!event.key || event.altKey || event.isComposing || document.querySelector("dialog[open]")) return;
  const name = event.ctrlKey || event.metaKey ? `Control+${event.key.toUpperCase()}` : event.key;
  if (name.length === 1 && document.activeElement?.matches("input, textarea, select")) return;
  const target = [...document.querySelectorAll("[aria-keyshortcuts]")].findLast((it) => it.ariaKeyShortcuts === name);
  if (!(target instanceof HTMLElement)) return;
  event.preventDefault();
  if (target instanceof HTMLInputElement) target.focus();
  else target.click();
}

document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
credentials.renew = askForLogin;
connection.addEventListener("change", renderFrame);
session.addEventListener("change", () => {
  current = undefined;
  addEventListener("hashchange", route);
  renderFrame();
  route();
});
addEventListener("keydown", handleShortcut);
load(main, nextScope(), loadSession);
startProbing();
