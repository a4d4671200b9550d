// Undo. Like the shell's, it puts back missing keys with conditional writes.

import { ApiError, hasCode, isRetryable, messageOf, open, request, requestJson } from "../../api/http.js";
import { putAction } from "../../api/keys.js";
import { sleep } from "../../api/schedule.js";
import { session } from "../../api/session.js";
import { bytesField, escape, fromByteString, unescape, utf8 } from "../../lib/bytes.js";
import { count, size } from "../../lib/format.js";
import { dialog } from "../../ui/dialog.js";
import { fill, h } from "../../ui/dom.js";
import { button, field, go, input, prose, toast, withCode } from "../../ui/widgets.js";

/** @typedef {{prefix: string, isOneKey: boolean, revision: number}} Deletion `revision` is the last before it */

/** A browser opens six connections to one server. The download and the page's watch need one each. */
const CONCURRENT_PUTS = 4;
const RETRY_MS = 1000;

/** Returns the revision before the write that a response reports. @param {{headers: Headers}} response */
export const revisionBefore = ({ headers }) => Number(headers.get("X-Conure-Revision")) - 1;

/** @param {string} text @param {Deletion} deletion @param {import("../keys/tree.js").Tree} tree */
export function offerUndo(text, deletion, tree) {
  const report = (/** @type {string} */ result) => {
    toast(result);
    if (!tree.element.isConnected) return;
    tree.reload();
    go(deletion.isOneKey ? "keys" : "folder", deletion.prefix);
  };
  toast(
    text,
    button(`Undo to revision ${deletion.revision}`, () => undoDialog(report, deletion)),
  );
}

/** Asks what to restore, or reverses `deletion` at once. @param {(text: string, isDone: boolean) => void} report @param {Deletion} [deletion] */
export async function undoDialog(report, deletion) {
  const [prefix, moment] = [input({ class: "mono", required: true }), input({ required: true })];
  const [progress, closed] = [h("p", { role: "status" }), new AbortController()];
  const totals = { restored: 0, skipped: 0 };
  const summary = () => `${count(totals.restored, "key")} restored, ${totals.skipped} skipped.`;

  /** Repeats `work` until the dialog is closed. @template T @param {() => Promise<T>} work */
  async function withRetries(work) {
    for (;;) {
      try {
        return await work();
      } catch (error) {
        if (!isRetryable(error)) throw error;
        fill(progress, withCode(`${summary()} Retrying: ${messageOf(error)}`));
        await sleep(RETRY_MS);
      }
    }
  }

  async function action() {
    progress.closest("dialog")?.addEventListener("close", () => closed.abort());
    const [start, when, began] = [unescape(prefix.value), utf8(moment.value.trim()), performance.now()];
    let lastKey = "";
    totals.skipped = 0;
    await withRetries(async () => {
      // An age grows while the request is repeated.
      const at = when.replace(/(?<=[a-z] *)ago$/, ` ${Math.round(performance.now() - began)}ms ago`);
      const items = [];
      for await (const line of pastKeys(
        { prefix: start, ...(/^\d+$/.test(when) ? { revision: when } : { at }) },
        closed.signal,
      )) {
        if (line.error) throw new ApiError(line.error);
        if (line.progress)
          fill(progress, `Reading the backup: ${size(line.progress.bytes)} of ${size(line.progress.total_bytes)}`);
        const key = line.version ? bytesField(line, "key") : "";
        const isEnd = line.end || (deletion?.isOneKey && key > start);
        if (key > lastKey && !isEnd) items.push(line);
        if (items.length < CONCURRENT_PUTS && !isEnd) continue;
        await Promise.all(
          items.splice(0).map(async (item) => totals[await withRetries(restoring(item, closed.signal))]++),
        );
        lastKey = key;
        fill(progress, summary());
        if (isEnd) return;
      }
      throw interrupted();
    });
  }

  const shown = dialog(
    "Undo a delete",
    { submit: "Restore keys", action },
    prose(
      "Puts back the keys that existed then and are missing now. To reset changed keys too, use `conuresh undo --exact`. For thousands of keys, `conuresh undo` is much faster.",
    ),
    field(deletion?.isOneKey ? "Key" : "Prefix", prefix),
    field("Revision or time", moment, "Such as 4711, 5m ago or 2026-12-24T09:30:00Z"),
    progress,
  );
  if (deletion) {
    [prefix.value, moment.value] = [escape(deletion.prefix), `${deletion.revision}`];
    progress.closest("form")?.requestSubmit();
  }
  const isDone = await shown;
  if (isDone || totals.restored) report(isDone ? summary() : `${summary()} The undo is incomplete.`, isDone);
}

const interrupted = () =>
  new ApiError({ code: "unreachable", detail: "the transfer was interrupted", retryable: true });

/** Returns a write that can be repeated. @param {{lease?: string, expires_at_ms?: number}} item @param {AbortSignal} signal */
const restoring = (item, signal) => async () => {
  const ttlMs = (item.expires_at_ms ?? Infinity) - Date.now();
  if (item.lease || ttlMs <= 0) return "skipped";
  const value = fromByteString(bytesField(item, "value"));
  try {
    await request(putAction(bytesField(item, "key"), value, null, item.expires_at_ms ? `${ttlMs}ms` : ""), signal);
    return "restored";
  } catch (error) {
    if (hasCode(error, "condition_failed")) return "skipped";
    throw error;
  }
};

/** Yields the lines of `GET /backups/keys`. A user who may not read backups gets them from the history. @param {Record<string, string>} query @param {AbortSignal} signal */
async function* pastKeys(query, signal) {
  if (session.permissions.backup || !query.revision)
    return yield* documents(await open({ path: "backups/keys", query }, signal));
  for (let start = query.prefix; ;) {
    const { items, next } = await requestJson({ path: "kv", query: { ...query, start } }, signal);
    yield* items;
    if (!next) return yield* [{ end: true }];
    start = `${bytesField(items.at(-1), "key")}\0`;
  }
}

/** Parses NDJSON. @param {Response} response */
async function* documents({ body }) {
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let rest = "", chunk; (chunk = (await reader?.read().catch(() => Promise.reject(interrupted())))?.value);) {
      const lines = chunk.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop() ?? "";
      for (const line of lines) yield JSON.parse(line);
    }
  } finally {
    await reader?.cancel().catch(() => {});
  }
}
