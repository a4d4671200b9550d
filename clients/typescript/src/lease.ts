// Leases that renew themselves, and the queue of locks and elections (docs/RECIPES.md).

import { HistoryTrimmed, LeaseLost, hasCode } from "./errors.js";
import type { Keys, WatchOptions } from "./keys.js";
import { type Data, type Item, type Options, concat, duration, target } from "./model.js";
import { type Compare, createRevision, put } from "./txn.js";
import { MAX_TIMER_MS, backoffMs, onAbort, sleep } from "./waiting.js";

/** The holder gives up early, to allow for clock drift and for the time that it needs to stop. */
const TRUSTED_SHARE = 0.9;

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
  #renewed = performance.now();
  #isReleased = false;

  /** @internal */
  constructor(keys: Keys, ttl: number) {
    this.keys = keys;
    this.#ttlMs = Math.min(1000 * ttl, MAX_TIMER_MS);
  }

  /** Whether the lease is certainly alive, unless someone has revoked it since its last renewal. */
  get held(): boolean {
    if (this.#leftMs <= 0) this.end();
    return !this.signal.aborted;
  }

  /** Revokes the lease, which deletes its keys. Throws `LeaseLost` if it may have ended earlier. */
  async release({ signal }: Options = {}): Promise<void> {
    if (this.#isReleased) return;
    this.#isReleased = true;
    const [wasHeld, lost] = [this.held, this.end()];
    await this.keys.transport.write({ method: "DELETE", target: `/leases/${this.id}`, signal }).catch((error) => {
      if (wasHeld) throw error;
    });
    if (!wasHeld) throw lost;
  }

  /** @internal */
  async start(ttl: number, signal?: AbortSignal): Promise<this> {
    const { text } = await this.keys.transport.write({
      method: "POST",
      target: target("/leases", { ttl: duration(ttl) }),
      signal,
    });
    this.id = JSON.parse(text).id;
    // A failover may have used up the time.
    if (performance.now() - this.#renewed > this.#ttlMs / 3) await this.#renew(signal);
    void this.#keepAlive();
    void this.#expire();
    return this;
  }

  /** @internal */
  protected end(): LeaseLost {
    this.#ended.abort(new LeaseLost(`lease ${this.id} has ended, or could not be renewed in time`, "lease_lost"));
    return this.signal.reason;
  }

  /** @internal */
  protected async verify(): Promise<void> {}

  get #leftMs(): number {
    return this.#renewed + TRUSTED_SHARE * this.#ttlMs - performance.now();
  }

  async #renew(signal?: AbortSignal): Promise<void> {
    const sent = performance.now();
    await this.keys.transport.send({
      method: "POST",
      target: `/leases/${this.id}/keepalive`,
      attemptMs: this.#ttlMs / 4,
      signal,
    });
    await this.verify();
    this.#renewed = sent;
  }

  async #keepAlive(): Promise<void> {
    while (this.held) {
      await sleep(Math.max(this.#renewed + this.#ttlMs / 3 - performance.now(), backoffMs(1)), this.signal);
      await this.#renew(this.signal).catch((error) => hasCode(error, "lease_not_found") && this.end());
    }
  }

  async #expire(): Promise<void> {
    while (this.held) await sleep(this.#leftMs, this.signal);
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

  /** @internal */
  async acquire(prefix: Uint8Array, value: Data, cancel?: AbortSignal): Promise<this> {
    const controller = new AbortController();
    const subscriptions = [cancel, this.signal].map((it) => onAbort(it, () => controller.abort(it?.reason)));
    const { signal } = controller;
    try {
      this.key = concat(prefix, this.id);
      this.fencingToken = await this.keys.put(this.key, value, { lease: this.id, ifAbsent: true, signal });
      for (;;) {
        const { queue, fromRevision } = await readQueue(this.keys, prefix, signal);
        const place = queue.findIndex((it) => it.createRevision === this.fencingToken);
        if (place < 0 || !this.held) throw this.end();
        if (place === 0) return this;
        await nextChange(this.keys, { key: queue[place - 1].key, fromRevision, signal });
      }
    } catch (error) {
      const cause = this.held ? error : this.end();
      await this.release({ signal: AbortSignal.timeout(LEAVE_TIMEOUT_MS) }).catch(() => {});
      throw cause;
    } finally {
      for (const unsubscribe of subscriptions) unsubscribe();
    }
  }

  /** Deleting the key also passes the lock on. @internal */
  protected override async verify(): Promise<void> {
    if (this.fencingToken && !(await this.keys.get(this.key, { signal: this.signal }))) this.end();
  }
}

/** After this, the key of a waiter that gave up is left to expire. */
const LEAVE_TIMEOUT_MS = 2000;

/** Returns the holder and the waiters in order, and a revision from which a watch misses no change of them. */
export async function readQueue(
  keys: Keys,
  prefix: Uint8Array,
  signal?: AbortSignal,
): Promise<{ queue: Item[]; fromRevision: bigint }> {
  const fromRevision = (await keys.revision(prefix, { signal })) + 1n;
  const queue = [];
  for await (const item of keys.scan({ prefix, signal })) {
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
