// The verdict on a cluster, and its problems with their remedies. The thresholds follow deploy/prometheus/alerts.yml.

import { count, duration, latency, number, sentence, size } from "./format.js";
import { gauge } from "./metrics.js";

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
 * @property {boolean} open
 * @property {string[]} [full_members]
 *
 * @typedef {object} Member
 * @property {string} name
 * @property {string} address
 * @property {string} [url]
 * @property {boolean} isVoter
 * @property {Status} [status]
 * @property {string} [error] the reason why it is unreachable
 * @property {string[]} [notReady]
 * @property {import("./metrics.js").Metrics} [metrics]
 * @property {number} [fsyncSeconds] the 99th percentile
 * @property {number} [lag] log entries, or seconds in a KVS store
 * @property {number} [clockOffsetMs]
 *
 * @typedef {{isKvs: boolean, self: string, members: Member[], leaderChanges: number[]}} Cluster
 * @typedef {"good" | "warning" | "bad"} Tone
 * @typedef {[tone: Tone, title: string, remedy: string]} Problem
 */

const RELAY_LEVEL = 9;
const CERTIFICATE_WARNING_MS = 30 * 86_400_000;
const LOW_DISK_BYTES = 1024 ** 3;

/** @param {number} voters */
const majority = (voters) => Math.floor(voters / 2) + 1;

/** Returns whether a member can acknowledge writes. @param {Member} member */
const isWorking = ({ name, status }) => Boolean(status?.leader_id) && !status?.full_members?.includes(name);

/** Returns whether other members cannot be queried, because some run an older release. @param {Cluster} cluster */
export const isUpgrading = ({ isKvs, self, members }) =>
  !isKvs && members.some((it) => it.name === self && it.status && it.status.protocol_level < RELAY_LEVEL);

/** Returns the leader of the latest term. A member's own word overrides its followers'. @param {Cluster} cluster */
export function leaderOf({ isKvs, members }) {
  const statuses = members.flatMap(({ status }) => (status?.leader_id && !isKvs ? [status] : []));
  const name = statuses.sort((a, b) => b.term - a.term)[0]?.leader_id;
  return members.find((it) => it.name === name && (!it.status || it.status.leader_id === name));
}

/** @param {Cluster} cluster @param {Member} member */
export function roleOf(cluster, member) {
  if (member.error) return "Unreachable";
  if (cluster.isKvs) return "Replica";
  return member === leaderOf(cluster) ? "Leader" : member.isVoter ? "Voter" : "Learner";
}

/** @param {Cluster} cluster @returns {[tone: Tone, verdict: string, explanation: string]} */
export function verdict(cluster) {
  const { members, self } = cluster;
  const tones = problems(cluster).map(([tone]) => tone);
  /** @type {[Tone, string]} */
  const state = tones.includes("bad") ? ["warning", "Degraded"] : ["good", "Healthy"];
  if (cluster.isKvs) {
    const up = members.filter((it) => !it.error).length;
    return [...state, `${up} of ${count(members.length, "member")} in contact, and a write needs only one.`];
  }
  const voters = members.filter((it) => it.isVoter);
  const [needed, up] = [majority(voters.length), voters.filter((it) => !it.error).length];
  const leader = leaderOf(cluster);
  if (up < needed && !leader?.status) {
    return ["bad", "No quorum", `${self} reaches ${up} of ${voters.length} voters, and writes need ${needed}.`];
  }
  if (!leader) return ["bad", "No leader", "writes wait until one is elected."];
  if (isUpgrading(cluster)) return ["warning", "Upgrading", "other members can be inspected once all run release 0.4."];
  const working = voters.filter(isWorking).length;
  return [
    ...state,
    `${working} of ${count(voters.length, "voter")} in service, so ${tolerance(working, voters.length)}.`,
  ];
}

/** @param {Cluster} cluster @param {Member} removed */
export function consequenceOfRemoval(cluster, removed) {
  if (cluster.isKvs) return "It stops replicating. If it is down, writes that only it has never reach the others.";
  if (!removed.isVoter) return "It does not vote, so the quorum is unaffected.";
  const voters = cluster.members.filter((it) => it.isVoter && it.name !== removed.name);
  const working = isUpgrading(cluster) ? voters.length : voters.filter(isWorking).length;
  const down = working < voters.length ? `, ${voters.length - working} of them out of service` : "";
  return `${count(voters.length, "voter remains", "voters remain")}${down}: ${tolerance(working, voters.length)}.`;
}

/** @param {number} working @param {number} voters */
function tolerance(working, voters) {
  const spare = working - majority(voters);
  if (spare > 0) return `the cluster survives ${count(spare, "failure")}`;
  return spare === 0 ? "one more failure stops writes" : "writes cannot commit";
}

/** Returns the problems, the most severe first. @param {Cluster} cluster */
export function problems(cluster) {
  const all = [...clusterProblems(cluster), ...cluster.members.flatMap((it) => [...memberProblems(cluster, it)])];
  return all.sort(([a], [b]) => a.localeCompare(b));
}

/** @param {Cluster} cluster @returns {Generator<Problem>} */
function* clusterProblems({ isKvs, members, leaderChanges }) {
  const voters = members.filter((it) => it.isVoter);
  if (!isKvs && voters.filter((it) => !it.error).length < majority(voters.length)) {
    yield [
      "bad",
      "Too few voters respond",
      "Bring back the missing voters. Only if their disks are lost for certain, stop the rest and run `conure-db recover`.",
    ];
  }
  if (!isKvs && voters.length % 2 === 0) {
    yield ["warning", `${voters.length} voters survive no more failures than ${voters.length - 1}`, "Add a voter."];
  }
  if (leaderChanges.length > 4) {
    yield [
      "warning",
      `The leader changed ${leaderChanges.length} times in ten minutes`,
      "Check the network and the disks, or raise `raft.election_timeout_min`.",
    ];
  }
  if (new Set(members.flatMap((it) => it.status?.version ?? [])).size > 1) {
    yield ["warning", "Members run different releases", "Finish the upgrade, one node at a time."];
  }
  if (members.some((it) => it.status?.open)) {
    yield [
      "warning",
      "Anyone on the network has full access",
      isKvs
        ? "Require client certificates, or listen on loopback."
        : "Add a user on the Access page, or listen on loopback.",
    ];
  }
}

/** @param {Cluster} cluster @param {Member} member @returns {Generator<Problem>} */
function* memberProblems({ isKvs }, { name, address, error, status, metrics, notReady, ...member }) {
  if (error) {
    return yield [
      "bad",
      `${name} is unreachable`,
      `Start it, or check the network to \`${address}\`. If it will not return, remove it and add a replacement.`,
    ];
  }
  const { lag = 0, fsyncSeconds = 0, clockOffsetMs = 0 } = member;
  const freeBytes = gauge(metrics, "disk_free_bytes") ?? Infinity;
  const certificateMs = (gauge(metrics, "tls_expires_seconds") || Infinity) * 1000 - Date.now();
  const diskRemedy = "Enlarge the volume, or delete keys and compact the member.";
  if (status?.full_members?.includes(name)) yield ["bad", `The disk of ${name} is full`, diskRemedy];
  else if (freeBytes < LOW_DISK_BYTES) yield ["warning", `${name} has ${size(freeBytes)} of disk left`, diskRemedy];
  if (notReady?.length) {
    yield [
      "bad",
      `${name} is not ready`,
      `${notReady.map(sentence).join(" ")} If this lasts, check its log and its network.`,
    ];
  }
  if (gauge(metrics, "scrub_damaged")) {
    yield [
      "bad",
      `${name} has corrupt data`,
      "Check its disk. If other members are healthy, stop it, move its data directory away and let it rejoin.",
    ];
  }
  if (lag > (isKvs ? 60 : 10_000)) {
    yield [
      "warning",
      `${name} is ${isKvs ? duration(lag * 1000) : `${number(lag)} entries`} behind`,
      "If it does not catch up, check its disk and its network.",
    ];
  }
  if (fsyncSeconds > 0.1) {
    yield [
      "warning",
      `An fsync on ${name} takes up to ${latency(fsyncSeconds)}`,
      "Give its log a faster disk with `storage.log_dir`.",
    ];
  }
  if (certificateMs < CERTIFICATE_WARNING_MS) {
    const when = certificateMs > 0 ? `expires in ${duration(certificateMs)}` : "has expired";
    yield [
      certificateMs > 0 ? "warning" : "bad",
      `A certificate of ${name} ${when}`,
      "Renew it with `conure-db cert` and replace the files. The node reloads them.",
    ];
  }
  if (Math.abs(clockOffsetMs) > 500) {
    yield [
      "warning",
      `The clock of ${name} is off by ${latency(Math.abs(clockOffsetMs) / 1000)}`,
      "Synchronize the clocks: the one that is ahead wins conflicts.",
    ];
  }
}
