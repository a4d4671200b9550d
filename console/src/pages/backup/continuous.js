// The state and the restorable ranges of the continuous backup.

import { requestJson } from "../../api/http.js";
import { every } from "../../api/schedule.js";
import { session } from "../../api/session.js";
import { size } from "../../lib/format.js";
import { fill, h } from "../../ui/dom.js";
import { button, card, facts, load, notice, prose, table, withCode } from "../../ui/widgets.js";
import { undoDialog } from "./undo.js";

/** @typedef {{first_revision: number, last_revision: number, first_time_ms: number, last_time_ms: number}} Range */

const STATUS_INTERVAL_MS = 3000;

const date = (/** @type {number} */ ms) => h("time", {}, new Date(ms).toISOString());

/** @param {AbortSignal} signal */
export function continuousCard(signal) {
  const [status, ranges, result] = [h("div"), h("div", "stack ranges"), h("div")];
  if (session.permissions.monitor)
    every(STATUS_INTERVAL_MS, signal, () => load(status, signal, () => showStatus(status, signal)));
  load(ranges, signal, async () => {
    /** @type {{location: string, bytes: number, shared: boolean, problems: string[], ranges: Range[]}} */
    const found = await requestJson({ path: "backups" }, signal);
    if (!found.location)
      return fill(ranges, prose("Off: set `backup_to`. Undo reaches only revisions in the history."));
    const rows = found.ranges.map((it) => [
      date(it.first_time_ms),
      date(it.last_time_ms),
      `${it.first_revision} to ${it.last_revision}`,
    ]);
    fill(
      ranges,
      facts({ Location: found.location, Size: size(found.bytes) }),
      found.shared && notice("warning", "Another cluster writes to this location."),
      found.problems.map((problem) => notice("bad", withCode(problem))),
      h("h3", {}, "Restorable times"),
      rows.length
        ? table("Restorable times", ["From", "To", "Revisions"], rows)
        : prose("None yet: the first snapshot is not complete."),
    );
  });
  return card(
    "Continuous backup",
    button("Undo a delete", () =>
      undoDialog((text, isDone) => fill(result, notice(isDone ? "good" : "warning", text))),
    ),
    status,
    ranges,
    result,
  );
}

/** Shows the status of the leader, which runs the backup. @param {HTMLElement} slot @param {AbortSignal} signal */
async function showStatus(slot, signal) {
  /** @type {import("../../lib/health.js").Status} */
  let status = await requestJson({ path: "status" }, signal);
  const isConfigured = Boolean(status.backup);
  if (status.leader_id && status.leader_id !== status.node_id)
    status = await requestJson({ path: "status", query: { node: status.leader_id } }, signal);
  if (!status.backup)
    return fill(
      slot,
      isConfigured && notice("bad", withCode(`No backup runs: the leader, ${status.node_id}, has no \`backup_to\`.`)),
    );
  const { state, error, verified_revision, verified_at_ms } = status.backup;
  const verified = verified_at_ms ? [`revision ${verified_revision}, at `, date(verified_at_ms)] : "not yet";
  fill(slot, facts({ State: state, "Last verified": verified }), error && notice("bad", withCode(error)));
}
