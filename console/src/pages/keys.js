// The Keys page: the tree, and beside it a folder, a key, its history or the editor.

import { scopes } from "../api/schedule.js";
import { session } from "../api/session.js";
import { escape, unescape } from "../lib/bytes.js";
import { fill, h } from "../ui/dom.js";
import { button, checkbox, go, href, icon, input, pageHeader } from "../ui/widgets.js";
import { editor } from "./keys/editor.js";
import { folderView } from "./keys/folder.js";
import { historyView } from "./keys/history.js";
import { keyView } from "./keys/key.js";
import { Tree } from "./keys/tree.js";

/** @typedef {{pane: HTMLElement, tree: Tree, signal: AbortSignal}} View */

/** @param {HTMLElement} root @param {AbortSignal} signal */
export function keysPage(root, signal) {
  const [tree, detail, nextScope] = [
    new Tree(signal),
    h("section", { class: "card detail", "aria-label": "Details" }),
    scopes(signal),
  ];
  let folder = "";
  let refreshFolder = () => {};
  const create = button("New key", () => go("new", folder), { class: "primary", "aria-keyshortcuts": "n" });
  const browser = h(
    "section",
    { class: "card browser", "aria-label": "Browser" },
    toolbar(tree, () => refreshFolder()),
    tree.status,
    tree.element,
  );
  fill(
    root,
    pageHeader("Keys", "CONSOLE.md#editing", session.writable.length > 0 && create),
    h("div", "split", browser, detail),
  );

  return (/** @type {string} */ key, /** @type {string} */ name) => {
    const view = { pane: h("div", "stack"), tree, signal: nextScope() };
    const isFolder = name === "folder" || (!key && name !== "new");
    folder = isFolder || name === "new" ? key : tree.parentOf(key);
    refreshFolder = () => {
      if (isFolder) folderView({ ...view, signal: nextScope() }, key);
    };
    root.classList.toggle("has-key", !isFolder);
    if (name !== "new") tree.select(key, isFolder);
    const back =
      name === "history" ? href("keys", key) : href("folder", isFolder ? tree.parentOf(key.slice(0, -1)) : folder);
    const heading = h(
      "h2",
      key && name !== "new" ? "mono" : {},
      name === "new" ? "New key" : escape(key) || "All keys",
    );
    const tab = (/** @type {string} */ label, /** @type {string} */ target) =>
      h("a", { href: href(target, key), "aria-current": name === target && "page" }, label);
    fill(
      detail,
      h(
        "div",
        "title",
        (key || !isFolder) &&
          h("a", { class: "back", href: back, "aria-label": "Back", "aria-keyshortcuts": "Escape" }, icon("chevron")),
        heading,
      ),
      !isFolder &&
        name !== "new" &&
        h("nav", { class: "tabs", "aria-label": "Key" }, tab("Value", "keys"), tab("History", "history")),
      view.pane,
    );
    if (document.activeElement?.matches("body, main")) tree.element.focus({ preventScroll: true });
    if (name === "new") editor(view, null, null, key);
    else (isFolder ? folderView : name === "history" ? historyView : keyView)(view, key);
  };
}

/** @param {Tree} tree @param {() => void} refreshFolder */
function toolbar(tree, refreshFolder) {
  const search = input({
    type: "search",
    class: "mono",
    placeholder: "Search keys",
    "aria-label": "Search keys",
    "aria-keyshortcuts": "/",
  });
  const delimiter = input({
    class: "mono delimiter",
    value: localStorage.getItem("delimiter") ?? "/",
    "aria-label": "Delimiter",
    title: "Delimiter",
  });
  const anywhere = checkbox("Match anywhere in the key", false);
  const options = h("div", "toolbar", anywhere.element);
  const reload = () => {
    options.hidden = !search.value;
    tree.search(unescape(search.value), unescape(delimiter.value), anywhere.box.checked);
  };
  const refresh = () => {
    tree.refresh();
    refreshFolder();
  };
  search.oninput = anywhere.box.oninput = reload;
  search.onkeydown = (event) => {
    if (!["Enter", "ArrowDown", "Escape"].includes(event.key)) return;
    event.preventDefault();
    event.stopPropagation();
    tree.element.focus();
  };
  delimiter.oninput = () => {
    localStorage.setItem("delimiter", delimiter.value);
    reload();
    refreshFolder();
  };
  reload();
  const controls = h(
    "div",
    "toolbar",
    search,
    delimiter,
    button(icon("refresh"), refresh, { "aria-label": "Refresh", title: "Refresh" }),
  );
  return [controls, options];
}
