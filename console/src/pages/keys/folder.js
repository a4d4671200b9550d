// A folder: its size, its export and its deletion.

import { read, request } from "../../api/http.js";
import { idempotencyKeys, listKeys, measure } from "../../api/keys.js";
import { session } from "../../api/session.js";
import { escape, utf8 } from "../../lib/bytes.js";
import { operands } from "../../lib/commands.js";
import { count, number, size } from "../../lib/format.js";
import { covers, intersect, prefixRange } from "../../lib/ranges.js";
import { dialog } from "../../ui/dialog.js";
import { fill, h } from "../../ui/dom.js";
import { offer, perform } from "../../ui/last-action.js";
import { button, checkbox, download, empty, facts, go, href, keyLink, load, notice, toast } from "../../ui/widgets.js";
import { offerUndo, revisionBefore } from "../backup/undo.js";
import { drafts } from "./editor.js";
import { usageChart } from "./usage.js";

/** The size of a folder from which batches are offered, and the size of a batch. Both are those of conuresh. */
const LARGE_FOLDER_KEYS = 100_000;
const BATCH_KEYS = 2000;

/** An export passes through the browser's memory. Each line has about 100 bytes besides its key and value. */
const MAX_EXPORT_BYTES = 256 * 1024 * 1024;
const LINE_BYTES = 100;

/** @typedef {{deleted: number, revision: number, more?: boolean}} Deleted */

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
    const usage = await measure(prefix, tree.delimiter, signal);
    const hasKeys = usage.count > 0;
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
        facts({ Keys: number(usage.count), "Size of keys and values": size(usage.bytes) }),
        h(
          "div",
          "actions",
          mayRead && button("Watch", () => go("watch", prefix)),
          hasKeys && mayRead && button("Export", () => exportFolder(prefix)),
          hasKeys && mayDelete && remove,
        ),
      ),
      hasKeys && h("small", {}, "Sizes are before compression, and without history or indexes."),
      usage.folders.size > 0 && usageChart(prefix, usage),
      hasKeys
        ? empty("Select a key", "Press `/` to search, or `?` for all shortcuts.")
        : intersect(session.readable, prefixRange(prefix)).length
          ? empty("Nothing is stored here yet", advice)
          : empty("You may not read this folder", "An admin can give you the permission."),
    );
  });
}

/** Downloads the keys of one revision as JSON Lines, which `conuresh import` reads. @param {string} prefix */
async function exportFolder(prefix) {
  const name = `${
    escape(prefix)
      .match(/[\p{L}\p{N}]+/gu)
      ?.join("-")
      .slice(0, 100) ?? "keys"
  }.jsonl`;
  const call = {
    title: `Export ${escape(prefix) || "all keys"}`,
    path: "kv",
    query: { prefix },
    headers: { Accept: "application/x-ndjson" },
    words: ["export", "--prefix", prefix, utf8(name)],
  };
  offer(call);
  const usage = await measure(prefix);
  if (usage.bytes + usage.count * LINE_BYTES > MAX_EXPORT_BYTES)
    throw new Error("This folder is too large for the browser. Use Copy as conuresh below.");
  toast(`Exporting ${count(usage.count, "key")}…`);
  download([(await read(call)).bytes], name);
  toast(`Exported to ${name}`);
}

/** @param {import("./tree.js").Tree} tree @param {string} prefix */
async function deleteFolder(tree, prefix) {
  const total = (await measure(prefix)).count;
  const [name, keys, progress] = [escape(prefix), count(total, "key"), h("small", { role: "status" })];
  const isLarge = total >= LARGE_FOLDER_KEYS && !session.isKvs;
  const batches = checkbox("Delete in batches", isLarge);
  const [deleteAll, deleteBatch] = [deleter(prefix), deleter(prefix, BATCH_KEYS)];
  let [deleted, undoRevision] = [0, 0];
  const action = async () => {
    const steps = session.isKvs ? deleteEach(prefix) : batches.box.checked ? deleteBatch() : deleteAll();
    for await (const step of steps) {
      if (!deleted) undoRevision = step.revision - 1;
      deleted += step.deleted;
      const bar = h("progress", { value: deleted, max: total, "aria-label": "Progress" });
      fill(progress, bar, `${number(deleted)} deleted`);
      if (step.more && !progress.closest("dialog")?.open) throw new Error("Stopped.");
    }
  };
  const isFinished = await dialog(
    "Delete folder",
    { submit: `Delete ${keys}`, confirmation: name, action },
    h("p", {}, `This deletes ${keys} under `, h("code", {}, name), "."),
    isLarge && h("div", {}, batches.element, h("small", {}, "Not atomic, but other requests need not wait.")),
    progress,
  );
  if (!isFinished && !deleted) return;
  const text = `${isFinished ? "Deleted" : "Stopped after"} ${count(deleted, "key")}`;
  if (deleted) offerUndo(text, { prefix, isOneKey: false, revision: undoRevision }, tree);
  else toast(text);
  if (isFinished) tree.remove(prefix, true);
  else tree.reload();
  go("keys");
}

/** Returns a generator of range deletes. After a failure, its next call repeats the idempotency key. @param {string} prefix @param {number} [limit] */
function deleter(prefix, limit) {
  const words = ["delete", "--prefix", prefix, ...(limit ? ["--batch"] : [])];
  const title = `Delete ${limit ? "a batch of " : ""}${escape(prefix)}`;
  const call = { title, method: "DELETE", path: "kv", query: { prefix, limit }, words };
  const nextKey = idempotencyKeys();
  let headers = nextKey();
  return async function* () {
    for (let more = true; more;) {
      /** @type {Deleted} */
      const step = (await perform({ ...call, headers })).json();
      [headers, more] = [nextKey(), Boolean(step.more)];
      yield step;
    }
  };
}

/** Deletes keys one by one: a KVS node has no range deletes. @param {string} prefix @returns {AsyncGenerator<Deleted>} */
async function* deleteEach(prefix) {
  for (let start = prefix; start;) {
    const { entries, next = "" } = await listKeys({ prefix, start });
    for (const { key } of entries) {
      const response = await request({ method: "DELETE", path: "kv", query: { key } });
      yield { deleted: 1, revision: revisionBefore(response) + 1, more: true };
    }
    start = next;
  }
}
