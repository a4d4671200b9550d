import { Keys } from "./keys.js";
import { Lease, Lock, nextChange, readQueue } from "./lease.js";
import { Mirror } from "./mirror.js";
import { DEADLINE, type Data, type Item, type Options, concat } from "./model.js";
import { type LockOptions, type MirrorOptions, NAMES, checked } from "./options.js";
import { closable } from "./watch.js";

const DEFAULT_TTL = 10;

const lockPrefix = (name: Data): Uint8Array => concat("lock/", name, "/");
const electionPrefix = (name: Data): Uint8Array => concat("election/", name, "/");

/** A client that fails over between its servers, and applies each write once however often it is retried. */
export class Client extends Keys {
  /** Loads the keys with a prefix, and keeps them current until the mirror is closed. `signal` ends only the load. */
  async mirror(prefix: Data, options: MirrorOptions = {}): Promise<Mirror> {
    return new Mirror(this.transport, checked("mirror", options, NAMES.mirror)).load(prefix, options.signal);
  }

  /** Grants a lease of `ttl` seconds, and keeps it alive. */
  lease(ttl = DEFAULT_TTL, options: Options = {}): Promise<Lease> {
    const { signal } = checked("lease", options, NAMES.common);
    return new Lease(this, ttl).start(ttl, { signal });
  }

  /** Waits for a lock. `signal` ends only the wait. */
  async lock(name: Data, options: LockOptions = {}): Promise<Lock> {
    return this.#acquire(lockPrefix(name), "", checked("lock", options, NAMES.lock));
  }

  /** Acquires a lock if it is free. */
  async tryLock(name: Data, options: LockOptions = {}): Promise<Lock | null> {
    const { ttl = DEFAULT_TTL, signal } = checked("tryLock", options, NAMES.lock);
    const [prefix, limits] = [lockPrefix(name), { signal, [DEADLINE]: this.transport.deadline }];
    // Without this read, the keys of callers who are about to give up could keep a free lock from all of them.
    if ((await readQueue(this, prefix, limits)).queue.length) return null;
    const lock = await new Lock(this, ttl).start(ttl, limits);
    return (await lock.acquire(prefix, "", false, limits)) ? lock : null;
  }

  /** Runs `work` under a lock. Throws `LeaseLost` if the lock may have been lost before the end. */
  async withLock<T>(name: Data, work: (lock: Lock) => T | Promise<T>, options?: LockOptions): Promise<T> {
    const lock = await this.lock(name, options);
    let result: T;
    try {
      result = await work(lock);
    } catch (error) {
      await lock.release().catch(() => {});
      throw error;
    }
    await lock.release();
    return result;
  }

  /** Like `lock`, for the leadership of an election. Observers see `value`. */
  async campaign(name: Data, value: Data, options: LockOptions = {}): Promise<Lock> {
    return this.#acquire(electionPrefix(name), value, checked("campaign", options, NAMES.lock));
  }

  /** Returns the key of an election's leader. Its `createRevision` is the fencing token. */
  async leader(name: Data, options: Options = {}): Promise<Item | null> {
    const { signal } = checked("leader", options, NAMES.common);
    return (await readQueue(this, electionPrefix(name), { signal })).queue[0] ?? null;
  }

  /** Yields the current leader or null, and again after each change. A brief leadership may be skipped. */
  observe(name: Data, options: Options = {}): AsyncGenerator<Item | null, void> {
    const { signal } = checked("observe", options, NAMES.common);
    return closable(signal, (ended) => this.#leaders(name, ended));
  }

  async *#leaders(name: Data, signal: AbortSignal): AsyncGenerator<Item | null, void> {
    const prefix = electionPrefix(name);
    for (let last: bigint | undefined = -1n; ;) {
      const { queue, fromRevision } = await readQueue(this, prefix, { signal });
      if (queue[0]?.revision !== last) yield queue[0] ?? null;
      last = queue[0]?.revision;
      await nextChange(this, { prefix, fromRevision, signal });
    }
  }

  async #acquire(prefix: Uint8Array, value: Data, { ttl = DEFAULT_TTL, signal }: LockOptions): Promise<Lock> {
    const lock = await new Lock(this, ttl).start(ttl, { signal });
    await lock.acquire(prefix, value, true, { signal });
    return lock;
  }
}
