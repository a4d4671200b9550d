// A watch that resumes where it stopped: after a lost connection, a new login, or a time in a hidden tab.

import { bytesField } from "../lib/bytes.js";
import { EventParser } from "../lib/events.js";
import { ApiError, connection, hasCode, isRetryable, open } from "./http.js";
import { every } from "./schedule.js";

/**
 * @typedef {{kind: string, key: string, mod_revision: number, value?: string, value_base64?: string, time_ms?: number, user?: string}} Change
 * @typedef {object} Listener
 * @property {(change: Change) => void} onChange
 * @property {() => void} onGap called once the watch runs again after changes that are no longer in the history
 * @property {(error: unknown) => void} onError called if the watch cannot continue
 * @property {(isLive: boolean) => void} [onState]
 */

const RETRY_MS = 1000;
const CLUSTER_ID = "X-Conure-Cluster-Id";

/** The server sends a heartbeat every 15 s. */
const SILENCE_TIMEOUT_MS = 40_000;

/**
 * @param {{key?: string, prefix?: string}} query
 * @param {AbortSignal} signal @param {Listener} listener
 */
export function watch(query, signal, listener) {
  const failed = new AbortController();
  let [position, cluster, hasGap] = ["", "", false];
  // A watch resumes at the start of a revision, so the part of it that was delivered arrives again.
  let [delivered, received] = [0, 0];

  /** @param {import("../lib/events.js").Block} block */
  function deliver({ event, data, id }) {
    // After an `error` event the stream ends, and the next request reports any lasting cause.
    if (event && event !== "error" && data && ++received > delivered) {
      const record = JSON.parse(data);
      listener.onChange({ ...record, kind: event, key: bytesField(record, "key") });
      delivered++;
    }
    if (id && id !== position) [position, delivered, received] = [id, 0, 0];
  }

  /** @param {AbortController} stream */
  async function follow(stream) {
    const resumed = { "Last-Event-ID": position, ...(cluster && { [CLUSTER_ID]: cluster }) };
    const call = { path: "watch", query, headers: position ? resumed : undefined };
    const response = await open(call, AbortSignal.any([signal, stream.signal]));
    const reader = response.body?.getReader();
    cluster = response.headers.get(CLUSTER_ID) ?? cluster;
    listener.onState?.(true);
    if (hasGap) listener.onGap();
    [hasGap, received] = [false, 0];
    for (const parser = new EventParser(); reader;) {
      const timer = setTimeout(() => stream.abort(), SILENCE_TIMEOUT_MS);
      const { value } = await reader.read().finally(() => clearTimeout(timer));
      if (!value) return;
      parser.push(value).forEach(deliver);
    }
  }

  every(RETRY_MS, AbortSignal.any([signal, failed.signal]), async () => {
    const stream = new AbortController();
    document.addEventListener("visibilitychange", () => stream.abort(), { signal: stream.signal });
    connection.addEventListener("change", () => connection.lostAt && stream.abort(), { signal: stream.signal });
    try {
      await follow(stream);
    } catch (error) {
      if (hasCode(error, "revision_trimmed")) {
        [position, hasGap] = ["", true];
      } else if (error instanceof ApiError && !isRetryable(error)) {
        failed.abort();
        return listener.onError(error);
      }
    } finally {
      stream.abort();
    }
    if (!signal.aborted) listener.onState?.(false);
  });
}
