// Atomic read-modify-write of one key.
//
// The write normally requires the revision that was read. A touch changes that revision too, so after a conflict that has
// left the value as it was, a transaction compares the value instead.

import { now } from "./clock.js";
import { ConureError, Unavailable, hasCode } from "./errors.js";
import type { Keys } from "./keys.js";
import { DEADLINE, type Data, type Item, type Options, toBytes } from "./model.js";
import * as txn from "./txn.js";
import { backoffMs, sleep } from "./waiting.js";

/** The largest sum of the old and the new value in such a transaction. Proxies commonly accept bodies of 1 MiB. */
const MAX_COMPARED_BYTES = 512 << 10;

/** A result of the user's function. `input` is the old value, if the result depends on nothing else of the key. */
type Computed<T> = { value: T; input?: Uint8Array };

export async function update<T extends Data>(
  db: Keys,
  key: Data,
  change: (old: Item | null) => T | Promise<T>,
  { ttl, create, signal }: Options & { ttl?: number; create: boolean },
): Promise<T | null> {
  let { deadline } = db.transport;
  let last: Computed<T> | undefined;
  for (let conflicts = 0; ; conflicts++) {
    const started = now();
    const old = await db.get(key, { signal, [DEADLINE]: deadline });
    if (!old && !create) return null;
    const readAt = now();
    const isUnchanged = Boolean(old && last?.input && areEqual(old.value, last.input));
    if (!last || !isUnchanged) last = await compute(change, old);
    const [changeMs, pauseMs] = [now() - readAt, backoffMs(conflicts, 5)];
    deadline += changeMs;
    const options = { signal, [DEADLINE]: deadline };
    try {
      if (!old) await db.put(key, last.value, { ...options, ttl, ifAbsent: true });
      else if (!(isUnchanged && (await swapValue(db, old, last.value, options))))
        await db.put(key, last.value, { ...options, keepTtl: true, ifRevision: old.revision });
      return last.value;
    } catch (error) {
      if (!hasCode(error, "condition_failed", "lease_not_found") || error.applied !== "no") throw error;
      // A round that the deadline cuts off would have an unknown outcome.
      if (now() + pauseMs + 2 * (now() - started - changeMs) >= deadline) throw error;
    }
    await sleep(pauseMs, [signal, db.transport.closed]);
  }
}

/** Calls `change`, and notes whether it reads metadata, which a comparison of the value does not cover. */
async function compute<T>(change: (old: Item | null) => T | Promise<T>, old: Item | null): Promise<Computed<T>> {
  if (!old) return { value: await change(old) };
  // A copy, because the function may modify its argument.
  let input: Uint8Array | undefined = old.value.slice();
  for (const name of ["revision", "createRevision", "version", "lease", "ttl"] as const) {
    const field = old[name];
    const get = () => {
      input = undefined;
      return field;
    };
    Object.defineProperty(old, name, { get });
  }
  const value = await change(old);
  return { value, input };
}

const areEqual = (one: Uint8Array, other: Uint8Array): boolean =>
  one.length === other.length && one.every((byte, at) => byte === other[at]);

/** Returns false if the key has another value, or if the store refuses the transaction, as a KVS node does. */
async function swapValue(db: Keys, old: Item, value: Data, options: Options): Promise<boolean> {
  if (old.value.length + toBytes(value).length > MAX_COMPARED_BYTES) return false;
  const [compare, write] = [txn.value(old.key, "=", old.value), txn.put(old.key, value, { keepTtl: true })];
  try {
    return (await db.txn([compare], [write], [], options)).succeeded;
  } catch (error) {
    if (error instanceof ConureError && error.applied === "no" && !(error instanceof Unavailable)) return false;
    throw error;
  }
}
