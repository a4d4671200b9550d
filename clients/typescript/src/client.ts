import { Keys } from "./keys.js";
import { Lease, Lock, nextChange, readQueue } from "./lease.js";
import { type Data, type Item, type Options, concat } from "./model.js";

export interface LockOptions extends Options {
  /** The seconds for which a holder that has crashed blocks the others. Default: 10. */
  ttl?: number;
}

const DEFAULT_TTL = 10;

const electionPrefix = (name: Data): Uint8Array => concat("election/", name, "/");

/** A client that fails over between its servers, and applies each write once however often it is retried. */
export class Client extends Keys {
  /** Grants a lease of `ttl` seconds, and keeps it alive. */
  lease(ttl = DEFAULT_TTL, { signal }: Options = {}): Promise<Lease> {
    return new Lease(this, ttl).start(ttl, signal);
  }

  /** Waits for a lock. `signal` ends only the wait. */
  async lock(name: Data, options: LockOptions = {}): Promise<Lock> {
    return this.#acquire(concat("lock/", name, "/"), "", options);
  }

  /** Runs `work` under a lock. Throws `LeaseLost` if the lock may have been lost before the end. */
  async withLock<T>(name: Data, work: (lock: Lock) => T | Promise<T>, options?: LockOptions): Promise<T> {
    const lock = await this.lock(name, options);
    try {
      const result = await work(lock);
      await lock.release();
      return result;
    } catch (error) {
      await lock.release().catch(() => {});
      throw error;
    }
  }

  /** Like `lock`, for the leadership of an election. Observers see `value`. */
  async campaign(name: Data, value: Data, options: LockOptions = {}): Promise<Lock> {
    return this.#acquire(electionPrefix(name), value, options);
  }

  /** Returns the key of an election's leader. Its `createRevision` is the fencing token. */
  async leader(name: Data, { signal }: Options = {}): Promise<Item | null> {
    return (await readQueue(this, electionPrefix(name), signal)).queue[0] ?? null;
  }

  /** Yields the current leader or null, and again after each change. A brief leadership may be skipped. */
  async *observe(name: Data, { signal }: Options = {}): AsyncGenerator<Item | null, void> {
    const prefix = electionPrefix(name);
    for (let last: bigint | undefined = -1n; ;) {
      const { queue, fromRevision } = await readQueue(this, prefix, signal);
      if (queue[0]?.revision !== last) yield queue[0] ?? null;
      last = queue[0]?.revision;
      await nextChange(this, { prefix, fromRevision, signal });
    }
  }

  async #acquire(prefix: Uint8Array, value: Data, { ttl = DEFAULT_TTL, signal }: LockOptions): Promise<Lock> {
    return (await new Lock(this, ttl).start(ttl, signal)).acquire(prefix, value, signal);
  }
}
