// The restorable ranges of the continuous backup, and `undo`. Like the shell's, it puts back missing keys with conditional writes.

import { hasCode, open, request, requestJson } from "../../api/http.js";
import { putAction } from "../../api/keys.js";
import { bytesField, fromByteString, unescape, utf8 } from "../../lib/bytes.js";
import { count, size } from "../../lib/format.js";
import { dialog } from "../../ui/dialog.js";
import { fill, h } from "../../ui/dom.js";
import { button, card, facts, field, input, load, notice, prose, table } from "../../ui/widgets.js";

/** @typedef {{first_revision: number, last_revision: number, first_time_ms: number, last_time_ms: number}} Range */

/** A browser opens no more connections to one server. */
const CONCURRENT_PUTS = 6;

/** @param {AbortSignal} signal */
export function continuousCard(signal) {
  const [ranges, result] = [h("div"), h("div")];
  load(ranges, signal, async () => {
    /** @type {{location: string, bytes: number, shared: boolean, problems: string[], ranges: Range[]}} */
    const found = await requestJson({ path: "backups" }, signal);
    if (!found.location)
      return fill(ranges, prose("Off: set `backup_to`. Undo reaches only revisions in the history."));
    const date = (/** @type {number} */ ms) => new Date(ms).toISOString();
    const rows = found.ranges.map((it) => [
      date(it.first_time_ms),
      date(it.last_time_ms),
      `${it.first_revision} to ${it.last_revision}`,
    ]);
    fill(
      ranges,
      facts({ Location: found.location, Size: size(found.bytes) }),
      found.shared && notice("bad", "Another cluster writes to this location."),
      found.problems.map((problem) => notice("bad", problem)),
      table("Restorable ranges", ["From", "To", "Revisions"], rows),
    );
  });
  return card(
    "Continuous backup",
    button("Undo a delete", () => undoDialog(result)),
    ranges,
    result,
  );
}

/** @param {HTMLElement} result */
async function undoDialog(result) {
  const [prefix, moment] = [input({ class: "mono", required: true }), input({ required: true })];
  const [progress, closed] = [h("p", { role: "status" }), new AbortController()];
  const totals = { restored: 0, skipped: 0 };
  const summary = () => `${count(totals.restored, "key")} restored, ${totals.skipped} skipped.`;

  async function action() {
    progress.closest("dialog")?.addEventListener("close", () => closed.abort());
    const when = utf8(moment.value.trim());
    const query = { prefix: unescape(prefix.value), [/^\d+$/.test(when) ? "revision" : "at"]: when };
    const puts = [];
    totals.skipped = 0;
    for await (const line of documents(await open({ path: "backups/keys", query }, closed.signal))) {
      if (line.error) throw new Error(line.error.detail);
      if (line.progress)
        fill(progress, `Reading the backup: ${size(line.progress.bytes)} of ${size(line.progress.total_bytes)}`);
      if (line.version) puts.push(line);
      if (puts.length < CONCURRENT_PUTS && !line.end) continue;
      await Promise.all(puts.splice(0).map(async (item) => totals[await restore(item, closed.signal)]++));
      fill(progress, summary());
      if (line.end) return;
    }
    throw new Error("The transfer was interrupted. Repeat the undo to continue.");
  }

  const isDone = await dialog(
    "Undo a delete",
    { submit: "Restore keys", action },
    prose(
      "Puts back the keys that existed then and are missing now. To reset changed keys too, use `conuresh undo --exact`.",
    ),
    field("Prefix", prefix),
    field("Revision or time", moment, "Such as 4711, 5m ago or 2026-12-24T09:30:00Z"),
    progress,
  );
  if (isDone || totals.restored)
    fill(result, notice(isDone ? "good" : "warning", summary(), !isDone && " The undo is incomplete."));
}

/** @param {{lease?: string, expires_at_ms?: number}} item @param {AbortSignal} signal */
async function restore(item, signal) {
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
}

/** Parses NDJSON. @param {Response} response */
async function* documents({ body }) {
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let rest = "", chunk; (chunk = (await reader?.read())?.value);) {
      const lines = chunk.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop() ?? "";
      for (const line of lines) yield JSON.parse(line);
    }
  } finally {
    await reader?.cancel();
  }
}
