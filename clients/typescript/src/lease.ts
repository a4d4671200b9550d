// Leases that renew themselves, and the queue of locks and elections (docs/design/clients.md).

import { now } from "./clock.js";
import { ConureError, HistoryTrimmed, LeaseLost, aborted, hasCode } from "./errors.js";
import type { Keys } from "./keys.js";
import { DEADLINE, type Data, type Item, type Options, concat, duration, parse, target } from "./model.js";
import { NAMES, type WatchOptions, checked } from "./options.js";
import { type Compare, createRevision, put } from "./txn.js";
import { MAX_TIMER_MS, backoffMs, onAbort, sleep } from "./waiting.js";

/** The holder gives up early, to allow for clock drift and for the time that it needs to stop. */
const TRUSTED_SHARE = 0.9;

/** The time for which a caller that gives up waits for its release, which then continues in the background. */
const LEAVE_TIMEOUT_MS = 500;

/** A lease that is renewed in the background until it is released or lost. Until then, Node.js does not exit. */
export class Lease {
  id = "";
  readonly #ended = new AbortController();
  /** Aborted when the lease is released or may be lost. */
  readonly signal: AbortSignal = this.#ended.signal;
  /** @internal */
  protected readonly keys: Keys;
  readonly #ttlMs: number;
  /** When the last successful renewal was sent. The server starts counting later. */
  #renewed = now();
  /** Whether the lease was held until its first release. */
  #wasHeld?: boolean;
  #mayBeRevoked = false;
  /** Unset again if it fails, so that it can be repeated. */
  #revocation?: Promise<void>;
  /** Deleting the key of a lock also passes the lock on. @internal */
  protected lockKey?: Uint8Array;

  /** @internal */
  constructor(keys: Keys, ttl: number) {
    this.keys = keys;
    this.#ttlMs = Math.min(1000 * ttl, MAX_TIMER_MS);
  }

  /** Whether the lease is certainly alive, unless someone has revoked it since its last renewal. */
  get held(): boolean {
    if (this.#leftMs <= 0 || this.keys.transport.closed.aborted) this.end();
    return !this.signal.aborted;
  }

  /**
   * Revokes the lease, which deletes its keys. Throws `LeaseLost` if it may have ended earlier; after any other error, the
   * call can be repeated. `signal` ends only the wait, and is ignored if it is already aborted.
   */
  async release(options: Options = {}): Promise<void> {
    const { signal } = checked("release", options, NAMES.common);
    this.#wasHeld ??= this.held;
    const lost = this.end();
    const [revocation, cancel] = [(this.#revocation ??= this.#revoke()), signal?.aborted ? undefined : signal];
    await sleep(this.#wasHeld ? Infinity : LEAVE_TIMEOUT_MS, [cancel], revocation);
    if (!this.#wasHeld) throw lost;
    if (cancel?.aborted) throw Object.assign(aborted(cancel), { applied: "unknown" });
    return revocation;
  }

  /** @internal */
  async start(ttl: number, { signal, [DEADLINE]: deadline = this.keys.transport.deadline }: Options): Promise<this> {
    const { text } = await this.keys.transport.write({
      method: "POST",
      target: target("/leases", { ttl: duration(ttl) }),
      signal,
      deadline,
    });
    this.id = JSON.parse(text).id;
    // A failover or the wait for a connection may have used up the time.
    if (now() - this.#renewed > this.#ttlMs / 3) await this.#renew(signal, deadline);
    void this.#keepAlive();
    void this.#expire();
    return this;
  }

  /** @internal */
  protected end(): LeaseLost {
    this.#ended.abort(new LeaseLost(`lease ${this.id} has ended, or could not be renewed in time`, "lease_lost"));
    return this.signal.reason;
  }

  async #revoke(): Promise<void> {
    try {
      const { transport } = this.keys;
      const call = { lane: "release", deadline: transport.deadline } as const;
      const { text } = await transport.write({ ...call, method: "DELETE", target: `/leases/${this.id}` });
      if (!this.lockKey) return;
      // The count alone does not tell whether the key was there, because the lease may have others.
      const { deleted, revision } = parse<{ deleted: number; revision: string }>(text);
      const read = await transport
        .send({ ...call, target: target("/kv", { key: this.lockKey, revision: BigInt(revision) - 1n }) })
        .catch((error) => error);
      if (!deleted || hasCode(read, "key_not_found")) this.#wasHeld = false;
    } catch (error) {
      if (hasCode(error, "lease_not_found")) this.#wasHeld &&= this.#mayBeRevoked;
      else {
        this.#mayBeRevoked ||= error instanceof ConureError && error.applied !== "no";
        this.#revocation = undefined;
        throw error;
      }
    }
  }

  get #leftMs(): number {
    return this.#renewed + TRUSTED_SHARE * this.#ttlMs - now();
  }

  async #renew(signal?: AbortSignal, deadline?: number): Promise<void> {
    const [sent, { transport }] = [now(), this.keys];
    const call = { lane: "keepalive", attemptMs: this.#ttlMs / 4, signal, deadline } as const;
    await transport.send({ ...call, method: "POST", target: `/leases/${this.id}/keepalive` });
    if (this.lockKey) await transport.send({ ...call, target: target("/kv", { key: this.lockKey }) });
    this.#renewed = sent;
  }

  async #keepAlive(): Promise<void> {
    while (this.held) {
      await sleep(Math.max(this.#renewed + this.#ttlMs / 3 - now(), backoffMs(1)), [this.signal]);
      await this.#renew(this.signal).catch((error) => hasCode(error, "lease_not_found", "key_not_found") && this.end());
    }
  }

  async #expire(): Promise<void> {
    while (this.held) await sleep(this.#leftMs, [this.signal, this.keys.transport.closed]);
  }
}

/** A lock or a leadership. */
export class Lock extends Lease {
  key: Uint8Array = new Uint8Array();
  /** Greater than those of all earlier holders. */
  fencingToken = 0n;

  /** A comparison that holds only as long as the lock does. */
  get guard(): Compare {
    return createRevision(this.key, "=", this.fencingToken);
  }

  /** Replaces the value that the observers of an election see. */
  async proclaim(value: Data, options?: Options): Promise<void> {
    const { succeeded } = await this.keys.txn([this.guard], [put(this.key, value, { lease: this.id })], [], options);
    if (!succeeded) throw this.end();
  }

  /** Joins the queue, and returns whether it has reached the head. Leaves the queue otherwise. @internal */
  async acquire(
    prefix: Uint8Array,
    value: Data,
    waits: boolean,
    { signal: cancel, [DEADLINE]: deadline }: Options,
  ): Promise<boolean> {
    const controller = new AbortController();
    const unsubscribe = onAbort([cancel, this.signal], () => controller.abort(cancel?.reason));
    const options = { signal: controller.signal, [DEADLINE]: deadline };
    let isHead = false;
    try {
      this.key = concat(prefix, this.id);
      this.fencingToken = await this.keys.put(this.key, value, { lease: this.id, ifAbsent: true, ...options });
      this.lockKey = this.key;
      for (;;) {
        const { queue, fromRevision } = await readQueue(this.keys, prefix, options);
        const place = queue.findIndex((it) => it.createRevision === this.fencingToken);
        if (place < 0 || !this.held) throw this.end();
        isHead = place === 0;
        if (isHead || !waits) return isHead;
        await nextChange(this.keys, { key: queue[place - 1].key, fromRevision, ...options });
      }
    } catch (error) {
      throw this.held || hasCode(error, "closed") ? error : this.end();
    } finally {
      unsubscribe();
      if (!isHead) await sleep(LEAVE_TIMEOUT_MS, [], this.release());
    }
  }
}

/** Returns the holder and the waiters in order, and a revision from which a watch misses no change of them. @internal */
export async function readQueue(
  keys: Keys,
  prefix: Uint8Array,
  { signal, [DEADLINE]: deadline = keys.transport.deadline }: Options,
): Promise<{ queue: Item[]; fromRevision: bigint }> {
  const options = { signal, [DEADLINE]: deadline };
  const fromRevision = (await keys.revision(prefix, options)) + 1n;
  const queue = [];
  for await (const item of keys.scan({ prefix, ...options })) {
    if (/^-?[\da-f]{1,16}$/i.test(String.fromCharCode(...item.key.subarray(prefix.length)))) queue.push(item);
  }
  return { queue: queue.sort((a, b) => Number(a.createRevision - b.createRevision)), fromRevision };
}

/** Waits until the keys have changed, or may have. */
export async function nextChange(keys: Keys, options: WatchOptions): Promise<void> {
  const changes = keys.watch(options);
  await changes.next().catch((error) => error instanceof HistoryTrimmed || Promise.reject(error));
  await changes.return();
}
