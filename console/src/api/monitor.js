// Polls all members through the connected node, and keeps ten minutes of samples for the charts.

import { leaderOf } from "../lib/health.js";
import { gauge, histogram, parseMetrics, quantile, requestCounts } from "../lib/metrics.js";
import { connection, hasCode, messageOf, request, requestJson } from "./http.js";
import { every } from "./schedule.js";
import { session } from "./session.js";

/**
 * @import {Cluster, Member} from "../lib/health.js"
 * @import {Histogram, Metrics} from "../lib/metrics.js"
 * @typedef {{at: number, started?: number, reads: number, writes: number, commit: Histogram, fsync: Histogram}} Counters
 * @typedef {{from: number, at: number, reads: number, writes: number, commit?: number, leaderChanges: number}} Point
 */

export const WINDOW_MS = 600_000;
const STATUS_INTERVAL_MS = 1000;

/** Metrics cost a node more than its status does. */
const METRICS_INTERVAL_MS = 5000;

/** A verdict is withdrawn at this age. The next is due after a second, plus two if a member hangs. */
const HEALTH_LIFETIME_MS = 5000;

/** @type {Cluster & {points: Point[]}} */
export const cluster = { isKvs: false, self: "", members: [], leaderChanges: [], points: [] };

/** @type {WeakMap<Member, Counters[]>} */
const samples = new WeakMap();
let leaderTerm = 0;

/**
 * Keeps `cluster.health` current, or unset.
 * @param {AbortSignal} signal @param {(reason?: string) => void} onUpdate receives the reason why it is unset
 */
export function monitorHealth(signal, onUpdate) {
  let expiry = 0;
  /** @param {Cluster["health"]} health @param {string} [reason] */
  function show(health, reason) {
    clearTimeout(expiry);
    if (signal.aborted) return;
    cluster.health = health;
    if (!reason) expiry = setTimeout(() => show(undefined, "the node has not answered recently."), HEALTH_LIFETIME_MS);
    if (health || reason) onUpdate(reason);
  }
  show(undefined);
  every(STATUS_INTERVAL_MS, signal, () =>
    requestJson({ path: "cluster/health" }, signal).then(show, (error) => show(undefined, messageOf(error))),
  );
}

/** @param {AbortSignal} signal @param {(error?: unknown) => void} onUpdate */
export function monitor(signal, onUpdate) {
  cluster.isKvs = session.isKvs;
  const [busy, seen] = [new WeakSet(), new WeakSet()];
  let [sampledAt, isComplete] = [0, false];
  const report = (/** @type {unknown} */ error) => signal.aborted || onUpdate(error);

  /** A hung member must not delay the others, so each is polled on its own. @param {Member} member @param {boolean} isDue */
  async function poll(member, isDue) {
    if (busy.has(member)) return;
    busy.add(member);
    await pollMember(member, isDue, signal).finally(() => busy.delete(member));
    seen.add(member);
    noteLeader();
    isComplete ||= cluster.members.every((it) => seen.has(it));
    if (isComplete) report(undefined);
  }

  every(STATUS_INTERVAL_MS, signal, async () => {
    try {
      await (cluster.isKvs ? listReplicas : listMembers)(signal);
    } catch (error) {
      return report(error);
    }
    const now = Date.now();
    const isDue = cluster.points.length < 2 || now - sampledAt >= METRICS_INTERVAL_MS;
    if (isDue) sampledAt = now;
    const polls = Promise.all(cluster.members.map((it) => poll(it, isDue)));
    polls.then(() => isDue && addPoint(), report);
  });
}

/** @param {Member[]} members */
function setMembers(members) {
  cluster.self = connection.node;
  cluster.members = members
    .map((member) => Object.assign(cluster.members.find((it) => it.name === member.name) ?? {}, member))
    .sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
}

/** @param {AbortSignal} signal */
async function listMembers(signal) {
  /** @type {{servers: Record<string, string>[]}} */
  const { servers } = await requestJson({ path: "raft/config" }, signal);
  if (!servers.length) throw new Error("This node is not in a cluster yet. Add it in the console of a member.");
  setMembers(
    servers.map((it) => ({ name: it.id, address: it.address, url: it.http_address, isVoter: it.suffrage === "voter" })),
  );
}

/** @param {AbortSignal} signal */
async function listReplicas(signal) {
  /** @type {{id: string, address: string}[]} */
  const listed = await requestJson({ path: "members/" }, signal);
  const metrics = cluster.members.find((it) => it.name === connection.node)?.metrics;
  // The list omits members that have been silent for ten minutes, but their lag is still measured.
  for (const { labels } of metrics?.get("replica_lag_seconds") ?? []) {
    if (!listed.some((it) => it.id === labels.peer)) listed.push({ id: labels.peer, address: labels.peer });
  }
  const silent = cluster.health?.members.filter((it) => !it.reachable).map((it) => it.id);
  const ownOffsetMs = gauge(metrics, "replica_clock_offset_ms");
  setMembers(
    listed.map(({ id, address }) => ({
      name: id,
      address,
      isVoter: false,
      error: silent?.includes(id) ? "No recent contact." : undefined,
      lag: gauge(metrics, "replica_lag_seconds", id),
      clockOffsetMs:
        ownOffsetMs === undefined ? undefined : ownOffsetMs + (gauge(metrics, "replica_peer_clock_offset_ms", id) ?? 0),
    })),
  );
}

/** @param {Member} member @param {boolean} isDue whether to sample its metrics @param {AbortSignal} signal */
async function pollMember(member, isDue, signal) {
  const get = (/** @type {string} */ path) => request({ path, query: { node: member.name } }, signal);
  try {
    member.status = (await get("status")).json();
    if (!cluster.isKvs) member.error = undefined;
    if (member === leaderOf(cluster)) {
      const { peers } = (await get("raft/stats")).json();
      // A new leader knows nothing about the log of a member that has not responded to it.
      for (const it of cluster.members)
        it.lag = it !== member && peers[it.name]?.match_index ? peers[it.name].lag : undefined;
    }
    if (isDue || !member.metrics) sample(member, parseMetrics((await get("metrics")).text()));
  } catch (error) {
    if (!hasCode(error, "node_unreachable", "unknown_node")) throw error;
    member.status = member.metrics = member.fsyncSeconds = undefined;
    // The health says which KVS nodes are unreachable.
    if (!cluster.isKvs) member.error = messageOf(error);
  }
}

/** @param {Member} member @param {Metrics} metrics */
function sample(member, metrics) {
  const [at, started] = [Date.now(), gauge(metrics, "process_start_time_seconds")];
  const now = {
    at,
    started,
    ...requestCounts(metrics),
    commit: histogram(metrics, "commit"),
    fsync: histogram(metrics, "log_fsync"),
  };
  // A restart resets the counters.
  const earlier = (samples.get(member) ?? []).filter((it) => it.started === started && at - it.at < WINDOW_MS);
  samples.set(member, [...earlier, now]);
  member.metrics = metrics;
  member.fsyncSeconds = quantile(0.99, now.fsync, earlier[0]?.fsync) ?? quantile(0.99, now.fsync);
}

function noteLeader() {
  const term = leaderOf(cluster)?.status?.term ?? 0;
  if (!term && !cluster.isKvs) for (const member of cluster.members) member.lag = undefined;
  if (leaderTerm && term > leaderTerm) cluster.leaderChanges.push(Date.now());
  leaderTerm = Math.max(leaderTerm, term);
  cluster.leaderChanges = cluster.leaderChanges.filter((at) => Date.now() - at < WINDOW_MS);
}

/** Adds the rates since the previous point. */
function addPoint() {
  const at = Date.now();
  const previous = cluster.points.at(-1)?.at ?? 0;
  const leaderChanges = cluster.leaderChanges.filter((it) => it > previous && it <= at).length;
  /** @type {Point} */
  const point = { from: at, at, reads: 0, writes: 0, leaderChanges };
  for (const member of cluster.members) {
    const all = samples.get(member) ?? [];
    const [before, now] = [all.findLast((it) => it.at <= previous) ?? all[0], all.at(-1)];
    if (!now || now.at === before.at) continue;
    point.from = Math.max(previous, Math.min(point.from, before.at));
    point.reads += (1000 * (now.reads - before.reads)) / (now.at - before.at);
    point.writes += (1000 * (now.writes - before.writes)) / (now.at - before.at);
    point.commit = Math.max(quantile(0.99, now.commit, before.commit) ?? 0, point.commit ?? 0) || undefined;
  }
  if (point.from < at) cluster.points = [...cluster.points.filter((it) => at - it.at < WINDOW_MS), point];
}
