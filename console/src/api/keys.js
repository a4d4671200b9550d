// Reads of keys, and the conditional writes with which an edit never overwrites another.

import { bytesField, escape, toByteString, utf8 } from "../lib/bytes.js";
import { MAX_INLINE_BYTES, VALUE_FILE, operands } from "../lib/commands.js";
import { UNBOUNDED, intersect, keyRange, prefixRange } from "../lib/ranges.js";
import { hasCode, read } from "./http.js";
import { session } from "./session.js";

/**
 * @import {Bytes} from "../lib/bytes.js"
 * @typedef {import("../lib/commands.js").Call & {title: string, words?: string[], server?: string}} Action
 *   a request that the user asked for, with the arguments of its conuresh command
 * @typedef {{value: Bytes, revision: number, lease?: string, expiresAt?: number}} Stored
 * @typedef {{key: string, isFolder: boolean, lease?: string, expires_at_ms?: number, create_revision?: number, mod_revision?: number, version?: number, time_ms?: number, user?: string}} Entry
 * @typedef {{count: number, bytes: number}} Totals
 * @typedef {Totals & {folders: Map<string, Totals>, isPartial: boolean}} Usage
 */

/** A page covers `limits.max_scan_results` folders, or 100,000 keys outside folders. */
const MAX_USAGE_PAGES = 5;

/** @param {string} key @param {AbortSignal} [signal] @returns {Promise<Stored | null>} */
export async function getKey(key, signal) {
  try {
    const { headers, bytes } = await read({ path: "kv", query: { key } }, signal);
    const ttl = headers.get("X-Conure-Ttl");
    return {
      value: bytes,
      revision: Number(headers.get("ETag")?.match(/\d+/)),
      lease: headers.get("X-Conure-Lease") ?? undefined,
      expiresAt: ttl ? Date.now() + parseInt(ttl) : undefined,
    };
  } catch (error) {
    if (hasCode(error, "key_not_found")) return null;
    throw error;
  }
}

/**
 * Lists one page of the keys that the user may read. `next` is the `start` of the next page: unlike a cursor, it does not
 * expire while the page is open.
 * @param {{prefix: string, start?: string, delimiter?: string, contains?: string, limit?: number}} query @param {AbortSignal} [signal]
 * @returns {Promise<{entries: Entry[], next?: string}>}
 */
export async function listKeys({ prefix, start = prefix, delimiter, contains, limit = 1000 }, signal) {
  const [range, following] = intersect(session.readable, { start, end: prefixRange(prefix).end });
  if (!range) return { entries: [] };
  const query = { prefix, ...bounds(range), delimiter: delimiter || undefined, contains, keys_only: true, limit };
  /** @type {{items: {}[], common_prefixes?: {}[], next: string | null}} */
  let page = (await read({ path: "kv", query }, signal)).json();
  // A page of a search covers a limited number of keys, which need not match.
  while (contains && page.next && !page.items.length)
    page = (await read({ path: "kv", query: { cursor: page.next, limit } }, signal)).json();
  const entries = [
    ...page.items.map((item) => ({ ...item, key: bytesField(item, "key"), isFolder: false })),
    ...(page.common_prefixes ?? []).map((item) => ({ key: bytesField(item, "prefix"), isFolder: true })),
  ].sort((a, b) => (a.key < b.key ? -1 : 1));
  const last = entries.at(-1);
  const after = last ? (last.isFolder ? prefixRange : keyRange)(last.key).end : start;
  return { entries, next: page.next ? after : following && (after > range.end ? after : range.end) };
}

/**
 * Measures the keys that the user may read, and their folders. `isPartial` means that only the first folders were examined.
 * @param {string} prefix @param {string} [delimiter] @param {AbortSignal} [signal] @returns {Promise<Usage>}
 */
export async function measure(prefix, delimiter, signal) {
  /** @type {Usage} */
  const usage = { count: 0, bytes: 0, folders: new Map(), isPartial: false };
  for (const range of intersect(session.readable, prefixRange(prefix))) {
    const query = { prefix, ...bounds(range), delimiter: delimiter || undefined, usage: true };
    let cursor;
    for (let pages = 0; pages === 0 || (cursor && pages < MAX_USAGE_PAGES); pages++) {
      /** @type {Totals & {common_prefixes: Totals[], next?: string}} */
      const page = (await read({ path: "kv", query: { ...query, cursor } }, signal)).json();
      if (!cursor) Object.assign(usage, sum(page, usage));
      for (const folder of page.common_prefixes) {
        const name = bytesField(folder, "prefix");
        usage.folders.set(name, sum(folder, usage.folders.get(name)));
      }
      cursor = page.next;
      if (!page.common_prefixes.length) break;
    }
    usage.isPartial ||= Boolean(cursor);
  }
  return usage;
}

/** @param {Totals} a @param {Totals} b */
const sum = (a, b = { count: 0, bytes: 0 }) => ({ count: a.count + b.count, bytes: a.bytes + b.bytes });

/**
 * @param {string} key @param {Bytes} value
 * @param {Stored | null} base the version to replace
 * @param {string} expiry a duration, "never", or "" to keep the lease or the expiry time, which a plain put would remove
 * @returns {Action}
 */
export function putAction(key, value, base, expiry = "") {
  const kept = base?.lease || base?.expiresAt ? "keep" : undefined;
  const ttl = /^never$/i.test(expiry) ? undefined : utf8(expiry) || kept;
  const condition = base ? ["--if-revision", `${base.revision}`] : ["--if-absent"];
  const lifetime = ttl ? ["--ttl", ttl] : [];
  const data =
    value.length > MAX_INLINE_BYTES ? ["--file", VALUE_FILE, ...operands(key)] : operands(key, toByteString(value));
  return {
    title: `Save ${escape(key)}`,
    method: "PUT",
    path: "kv",
    query: { key, ttl },
    headers: { ...(base ? ifMatch(base) : { "If-None-Match": "*" }), ...idempotencyKey() },
    body: value,
    words: ["put", ...condition, ...lifetime, ...data],
  };
}

/** @param {string} key @param {Stored} base @returns {Action} */
export function deleteAction(key, base) {
  const headers = { ...ifMatch(base), ...idempotencyKey() };
  const words = ["delete", "--if-revision", `${base.revision}`, ...operands(key)];
  return { title: `Delete ${escape(key)}`, method: "DELETE", path: "kv", query: { key }, headers, words };
}

export const idempotencyKey = () => idempotencyKeys()();

/** Returns a source of headers for consecutive writes. They share one of the server's sessions. */
export function idempotencyKeys() {
  const client = `console-${crypto.getRandomValues(new Uint32Array(3)).join("-")}`;
  let sequence = 0;
  return () => ({ "Idempotency-Key": `${client}:${++sequence}` });
}

/** @param {Stored} base */
const ifMatch = (base) => ({ "If-Match": `"${base.revision}"` });

/** @param {import("../lib/ranges.js").Range} range */
const bounds = ({ start, end }) => ({ start, end: end === UNBOUNDED ? undefined : end });
