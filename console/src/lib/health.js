// The members of a cluster, and the presentation of its health. The server judges that: see docs/HEALTH.md.

import { count } from "./format.js";

/**
 * @typedef {object} Status the response of `GET /status`
 * @property {string} node_id
 * @property {string} leader_id
 * @property {string} version
 * @property {number} term
 * @property {number} revision
 * @property {number} db_bytes
 * @property {number} db_bytes_live
 * @property {number} protocol_level
 * @property {boolean} compacting
 * @property {string} [state] of a KVS node
 * @property {string[]} [waiting_for]
 * @property {{setting: string, ratio: number | null}} [compression]
 * @property {{key_id: string}} [encryption]
 * @property {{state: string, error: string | null, verified_revision: number | null, verified_at_ms: number | null}} [backup]
 *
 * @typedef {object} Member
 * @property {string} name
 * @property {string} address
 * @property {string} [url]
 * @property {boolean} isVoter
 * @property {Status} [status]
 * @property {string} [error] the reason why it is unreachable
 * @property {import("./metrics.js").Metrics} [metrics]
 * @property {number} [fsyncSeconds] the 99th percentile
 * @property {number} [lag] log entries, or seconds in a KVS store
 * @property {number} [clockOffsetMs]
 *
 * @typedef {object} Health the response of `GET /cluster/health`
 * @property {string} verdict
 * @property {string} summary
 * @property {{severity: string, detail: string, remedy: string}[]} problems
 * @property {{id: string, voter: boolean, reachable: boolean, in_service: boolean | null}[]} members
 *
 * @typedef {{isKvs: boolean, self: string, members: Member[], leaderChanges: number[], health?: Health}} Cluster
 * @typedef {"good" | "warning" | "bad"} Tone
 */

/** Returns the leader of the latest term. A member's own word overrides its followers'. @param {Cluster} cluster */
export function leaderOf({ isKvs, members }) {
  const statuses = members.flatMap(({ status }) => (status?.leader_id && !isKvs ? [status] : []));
  const name = statuses.sort((a, b) => b.term - a.term)[0]?.leader_id;
  return members.find((it) => it.name === name && (!it.status || it.status.leader_id === name));
}

/** @param {Cluster} cluster @param {Member} member */
export function roleOf(cluster, member) {
  if (member.error) return "Unreachable";
  if (cluster.isKvs) return stateOf(member.status);
  return member === leaderOf(cluster) ? "Leader" : member.isVoter ? "Voter" : "Learner";
}

/** Describes the state of a KVS node. @param {Status | undefined} status */
function stateOf(status) {
  if (status?.state === "waiting") return `Waiting for ${status.waiting_for?.join(", ") || "its store"}`;
  return status?.state === "serving" ? "Serving" : status?.state === "removed" ? "Removed" : "Replica";
}

/** @param {Health} health @returns {[tone: Tone, headline: string, explanation: string]} */
export function banner({ verdict, summary }) {
  const [headline, ...explanation] = summary.split(": ");
  const tone = verdict === "healthy" ? "good" : verdict === "unavailable" ? "bad" : "warning";
  return [tone, headline, explanation.join(": ")];
}

/** @param {string} severity of a problem */
export const toneOf = (severity) => (severity === "critical" ? "bad" : severity === "notice" ? "info" : "warning");

/** @param {Cluster} cluster @param {Member} removed */
export function consequenceOfRemoval({ isKvs, health }, removed) {
  if (isKvs && removed.error) return "It is unreachable, so the writes that only it has are lost, unless it returns.";
  if (isKvs) return "It hands over its writes and stops replicating.";
  if (!removed.isVoter) return "It does not vote, so the quorum is unaffected.";
  if (!health) return "The removal is refused if it would cost the quorum.";
  const voters = health.members.filter((it) => it.voter && it.id !== removed.name);
  const down = voters.filter((it) => it.in_service === false).length;
  const remaining = count(voters.length, "voter remains", "voters remain");
  const spare = Math.ceil(voters.length / 2) - 1 - down;
  return `${remaining}${down ? `, ${down} of them out of service` : ""}: ${tolerance(spare)}.`;
}

/** @param {number} spare the number of voters in service beyond a majority */
function tolerance(spare) {
  if (spare > 0) return `the cluster survives ${count(spare, "failure")}`;
  return spare === 0 ? "one more failure stops writes" : "that is no quorum, so the removal will be refused";
}
