// Requests to the node that served the page, and the state of the connection to it.

import { urlOf } from "../lib/commands.js";
import { sentence, size } from "../lib/format.js";
import { every, untilVisible } from "./schedule.js";

/**
 * @import {Call} from "../lib/commands.js"
 * @typedef {{code: string, detail: string, applied?: string, retryable?: boolean, max_bytes?: number, key?: string, key_base64?: string}} ProblemDocument
 */

/** Relative to the page, so that the console works below a proxy's path prefix and below `/eventual`. */
export const BASE = new URL("..", location.href);

/** Longer than the 30 s that a membership change may take. */
const TIMEOUT_MS = 60_000;
const PROBE_INTERVAL_MS = 2000;
const PROBE_TIMEOUT_MS = 5000;

/** Fires `change`. */
export const connection = Object.assign(new EventTarget(), {
  node: "",
  /** The time since which the node has been unreachable, or 0. */
  lostAt: 0,
  /** The reason why the node serves only stale reads, or "". */
  notReady: "",
  /** Whether the node has answered with a redirect to the leader, which the page cannot follow. */
  redirects: false,
});

export const credentials = {
  token: sessionStorage.getItem("token") ?? "",
  /** Asks the user to log in. */
  renew: async () => {},
};

export class ApiError extends Error {
  /** @param {ProblemDocument} problem */
  constructor(problem) {
    const unknown = problem.applied === "unknown" ? " The change may have been applied." : "";
    super(explain(problem) + unknown);
    this.problem = problem;
  }
}

/** @param {unknown} error @param {string[]} codes */
export const hasCode = (error, ...codes) => error instanceof ApiError && codes.includes(error.problem.code);

/** @param {unknown} error */
export const isRetryable = (error) => error instanceof ApiError && Boolean(error.problem.retryable);

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** @param {string} path @param {object} document @returns {Call} */
export const post = (path, document) => ({ method: "POST", path, body: JSON.stringify(document) });

/** Sends a request. After a 401 it waits for a login and sends it again. @param {Call} call @param {AbortSignal} signal */
export async function open(call, signal) {
  for (;;) {
    await untilVisible();
    const { token } = credentials;
    try {
      return await attempt(call, token && `Bearer ${token}`, signal);
    } catch (error) {
      if (!hasCode(error, "unauthorized")) throw error;
      if (token === credentials.token) await credentials.renew();
    }
  }
}

/** Sends a request and reads its whole response. @param {Call} call */
export async function request(call, signal = new AbortController().signal) {
  const response = await open(call, signal);
  const buffer = await response.arrayBuffer().catch(() => Promise.reject(unreachable(call)));
  signal.throwIfAborted();
  const text = () => new TextDecoder().decode(buffer);
  return { headers: response.headers, bytes: new Uint8Array(buffer), text, json: () => JSON.parse(text()) };
}

/** @param {Call} call @param {AbortSignal} [signal] */
export const requestJson = async (call, signal) => (await request(call, signal)).json();

/** Reads from the store, or else from the node's local state; the banner says so. @param {Call} call @param {AbortSignal} [signal] */
export async function read(call, signal) {
  try {
    if (!connection.notReady) return await request(call, signal);
  } catch (error) {
    if (hasCode(error, "no_leader", "timeout")) update({ notReady: "no leader is known" });
    else if (!hasCode(error, "not_leader")) throw error;
  }
  return request({ ...call, query: { ...call.query, stale: true } }, signal);
}

/** Sends a request once. @param {Call} call @param {string} authorization @param {AbortSignal} [signal] */
export async function attempt(call, authorization, signal, timeoutMs = TIMEOUT_MS) {
  const deadline = new AbortController();
  const timer = setTimeout(() => deadline.abort(), timeoutMs);
  const response = await fetch(urlOf(call, BASE), {
    method: call.method,
    body: call.body,
    headers: { ...call.headers, ...(authorization && { Authorization: authorization }) },
    signal: signal ? AbortSignal.any([signal, deadline.signal]) : deadline.signal,
    redirect: "manual",
    // Values may be secrets, which must stay out of the browser's disk cache.
    cache: "no-store",
  }).catch(() => null);
  clearTimeout(timer);
  signal?.throwIfAborted();
  if (response?.type === "opaqueredirect") {
    update({ redirects: true });
    throw new ApiError({ code: "not_leader", detail: "this node redirects to the leader; open the console there" });
  }
  const node = response?.headers.get("X-Conure-Served-By");
  // Without that header, the response is a proxy's.
  if (!response || (!node && response.status >= 500)) {
    update({ lostAt: connection.lostAt || Date.now() });
    throw unreachable(call);
  }
  update({ lostAt: 0, node: node ?? connection.node });
  if (response.ok) return response;
  const fallback = { code: "", detail: `the request failed with status ${response.status} ${response.statusText}` };
  throw new ApiError({ ...fallback, ...(await response.json().catch(() => ({}))) });
}

export function startProbing() {
  every(PROBE_INTERVAL_MS, new AbortController().signal, async () => {
    await untilVisible();
    try {
      await (await attempt({ path: "readyz" }, "", undefined, PROBE_TIMEOUT_MS)).text();
      update({ notReady: "" });
    } catch (error) {
      if (hasCode(error, "not_ready")) update({ notReady: messageOf(error) });
    }
  });
}

/** @param {Partial<typeof connection>} state */
function update(state) {
  if (Object.entries(state).every(([name, value]) => Reflect.get(connection, name) === value)) return;
  Object.assign(connection, state).dispatchEvent(new Event("change"));
}

/** @param {Call} call */
function unreachable({ method }) {
  const detail = "The node does not respond. Try again when it is back";
  return new ApiError({ code: "unreachable", detail, retryable: true, applied: method ? "unknown" : "no" });
}

/** @param {ProblemDocument} problem */
function explain({ code, detail, max_bytes, key, key_base64 }) {
  if (code === "value_too_large" && max_bytes)
    return `The value exceeds this node's limit of ${size(max_bytes)}. Shorten it, or raise limits.max_value_bytes.`;
  if (code === "no_leader") return "The cluster has no quorum, so nothing was changed. Try again when it has a leader.";
  if (code === "condition_failed" && (key || key_base64))
    return "That key already exists. Choose another name, or select Overwrite.";
  if (code === "condition_failed") return "The key has changed since you opened it. Review the new version first.";
  return sentence(detail);
}
