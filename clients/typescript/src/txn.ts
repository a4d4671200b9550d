// The comparisons, operations and results of `Client.txn`.

import { type Bounds, type Data, type Item, type Lifetime, base64, bounds, integer, lifetime } from "./model.js";
import { NAMES, checked } from "./options.js";

export type Relation = "=" | "!=" | "<" | "<=" | ">" | ">=";
export type Compare = Readonly<{ is: Relation; [field: string]: unknown }>;
export type Op = Readonly<{ op: string; [field: string]: unknown }>;

export interface Result {
  /** Whether all comparisons held. */
  succeeded: boolean;
  revision: bigint;
  /** What each operation read or deleted, or the `value` after an add. If `incomplete`, read the keys again at `revision`. */
  results: { items: Item[]; deleted: number; incomplete: boolean; value?: bigint }[];
}

const compare = (key: Data, is: Relation, operand: object): Compare => ({ key_base64: base64(key), is, ...operand });

export const exists = (key: Data, expected = true): Compare => compare(key, "=", { exists: expected });
export const value = (key: Data, is: Relation, operand: Data): Compare =>
  compare(key, is, { value_base64: base64(operand) });
export const revision = (key: Data, is: Relation, operand: bigint): Compare =>
  compare(key, is, { mod_revision: `${operand}` });
export const createRevision = (key: Data, is: Relation, operand: bigint): Compare =>
  compare(key, is, { create_revision: `${operand}` });
export const version = (key: Data, is: Relation, operand: number): Compare => compare(key, is, { version: operand });

export function put(key: Data, data: Data, options: Lifetime = {}): Op {
  checked("txn.put", options, NAMES.lifetime);
  return { op: "put", key_base64: base64(key), value_base64: base64(data), ...lifetime(options) };
}

/** Like `Client.add`. If it fails, the transaction throws and writes nothing. */
export function add(key: Data, delta: number | bigint = 1, options: Bounds = {}): Op {
  checked("txn.add", options, NAMES.bounds);
  return { op: "add", key_base64: base64(key), delta: integer(delta), ...bounds(options) };
}

export const get = (key: Data): Op => ({ op: "get", key_base64: base64(key) });
export const scan = (prefix: Data, limit = 1000): Op => ({ op: "range", prefix_base64: base64(prefix), limit });
export const deletePrefix = (prefix: Data): Op => ({ op: "delete", prefix_base64: base64(prefix) });
const deleteKey = (key: Data): Op => ({ op: "delete", key_base64: base64(key) });
export { deleteKey as delete };
