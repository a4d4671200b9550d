// A folder: its size, and its deletion.

import { request } from "../../api/http.js";
import { countKeys, idempotencyKey, listKeys } from "../../api/keys.js";
import { session } from "../../api/session.js";
import { escape } from "../../lib/bytes.js";
import { operands } from "../../lib/commands.js";
import { count, number } from "../../lib/format.js";
import { covers, prefixRange } from "../../lib/ranges.js";
import { dialog } from "../../ui/dialog.js";
import { fill, h } from "../../ui/dom.js";
import { offer, perform } from "../../ui/last-action.js";
import { button, empty, facts, go, href, keyLink, load, notice, toast } from "../../ui/widgets.js";
import { offerUndo, revisionBefore } from "../backup/undo.js";
import { drafts } from "./editor.js";

/** Counting reads every key, so a larger folder is counted only before its deletion. */
const MAX_COUNTED_KEYS = 1000;

/** @param {import("../keys.js").View} view @param {string} prefix */
export function folderView({ pane, tree, signal }, prefix) {
  offer({
    title: `List ${escape(prefix) || "all keys"}`,
    path: "kv",
    query: { prefix },
    words: ["scan", ...operands(prefix)],
  });
  const mayRead = covers(session.readable, prefixRange(prefix));
  // Without its delimiter, `test` would also match `test2`.
  const mayDelete =
    mayRead &&
    tree.delimiter !== "" &&
    prefix.endsWith(tree.delimiter) &&
    covers(session.writable, prefixRange(prefix));
  load(pane, signal, async () => {
    const { entries, next } = await listKeys({ prefix, limit: MAX_COUNTED_KEYS }, signal);
    const hasKeys = entries.length > 0 || Boolean(next);
    const remove = button("Delete folder", () => deleteFolder(tree, prefix), { class: "risky" });
    const advice = session.writable.length
      ? "Choose New key, or load a file with `conuresh import`."
      : "You can read keys here once they are written.";
    fill(
      pane,
      [...drafts.keys()].map((key) =>
        notice("warning", "Unsaved edit: ", key ? keyLink(key) : h("a", { href: href("new") }, "a new key")),
      ),
      h(
        "div",
        "heading",
        facts({ Keys: number(entries.length) + (next ? " or more" : "") }),
        h("div", "actions", mayRead && button("Watch", () => go("watch", prefix)), hasKeys && mayDelete && remove),
      ),
      hasKeys
        ? empty("Select a key", "Press `/` to jump to a prefix, or `?` for all shortcuts.")
        : empty("Nothing is stored here yet", advice),
    );
  });
}

/** @param {import("./tree.js").Tree} tree @param {string} prefix */
async function deleteFolder(tree, prefix) {
  const [name, keys, progress] = [escape(prefix), count(await countKeys(prefix), "key"), h("small")];
  const call = {
    title: `Delete ${name}`,
    method: "DELETE",
    path: "kv",
    query: { prefix },
    headers: idempotencyKey(),
    words: ["delete", "--prefix", prefix],
  };
  const action = async () => {
    const { deleted, revision } = session.isKvs ? await deleteEach(prefix, progress) : (await perform(call)).json();
    const text = `Deleted ${count(deleted, "key")}`;
    if (deleted) offerUndo(text, { prefix, isOneKey: false, revision: revision - 1 }, tree);
    else toast(text);
  };
  const consequence = h("p", {}, `This deletes ${keys} under `, h("code", {}, name), ".");
  if (!(await dialog("Delete folder", { submit: `Delete ${keys}`, confirmation: name, action }, consequence, progress)))
    return;
  tree.remove(prefix, true);
  go("keys");
}

/** Deletes keys one by one until the dialog closes: a KVS node has no range deletes. `revision` is that of the first. @param {string} prefix @param {HTMLElement} progress */
async function deleteEach(prefix, progress) {
  let [deleted, revision] = [0, 0];
  for (let start = prefix; start;) {
    const { entries, next = "" } = await listKeys({ prefix, start });
    for (const { key } of entries) {
      if (!progress.closest("dialog")?.open) throw new Error(`Stopped after ${count(deleted, "key")}.`);
      const response = await request({ method: "DELETE", path: "kv", query: { key } });
      revision ||= revisionBefore(response) + 1;
      progress.textContent = `${number(++deleted)} deleted`;
    }
    start = next;
  }
  return { deleted, revision };
}
