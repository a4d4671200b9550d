// Key ranges, and the permissions that are expressed in them.

import { MAX_KEY_BYTES, bytesField, utf8 } from "./bytes.js";

/**
 * @typedef {{start: string, end: string}} Range
 * @typedef {{role: string, read: boolean, write: boolean}} RangePermission
 * @typedef {{read: string[], write: string[]} & Record<"monitor" | "operate" | "backup" | "admin", boolean>} Role
 * @typedef {Role & {ranges: RangePermission[]}} Permissions
 */

/** Sorts after every byte string. */
export const UNBOUNDED = "\u0100";

/** @param {string} prefix @returns {Range} */
export function prefixRange(prefix) {
  const stem = prefix.replace(/\xff+$/, "");
  const end = stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : UNBOUNDED;
  return { start: prefix, end };
}

/** @param {string} key @returns {Range} */
export const keyRange = (key) => (key.length < MAX_KEY_BYTES ? { start: key, end: `${key}\0` } : prefixRange(key));

/** @param {RangePermission} permission @returns {Range} */
export function rangeOf(permission) {
  return { start: bytesField(permission, "start"), end: bytesField(permission, "end") || UNBOUNDED };
}

/** Returns the permitted ranges, sorted and merged. @param {Permissions} permissions @param {"read" | "write"} kind */
export function grantedRanges(permissions, kind) {
  const ranges = [
    ...permissions[kind].map(utf8).map(prefixRange),
    ...permissions.ranges.filter((it) => it[kind]).map(rangeOf),
  ];
  /** @type {Range[]} */
  const merged = [];
  for (const range of ranges.sort((a, b) => (a.start < b.start ? -1 : 1))) {
    const last = merged.at(-1);
    if (!last || last.end < range.start) merged.push(range);
    else if (last.end < range.end) last.end = range.end;
  }
  return merged;
}

/** @param {Range[]} granted @param {Range} range */
export const covers = (granted, range) => granted.some(({ start, end }) => start <= range.start && range.end <= end);

/** Returns the parts of `range` that are granted. @param {Range[]} granted @param {Range} range */
export function intersect(granted, { start, end }) {
  return granted
    .map((it) => ({ start: it.start > start ? it.start : start, end: it.end < end ? it.end : end }))
    .filter((it) => it.start < it.end);
}
