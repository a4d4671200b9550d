// The calls on keys.

import { ConureError, hasCode } from "./errors.js";
import {
  type Bounds,
  type Change,
  DEADLINE,
  type Data,
  Item,
  type Lifetime,
  type Options,
  type Usage,
  type Wire,
  type WireUsage,
  base64,
  bounds,
  duration,
  integer,
  lifetime,
  parse,
  stringify,
  target,
  toBytes,
  toChange,
  toUsage,
} from "./model.js";
import { type ClientOptions, type Reply, Transport } from "./transport.js";
import type { Compare, Op, Result } from "./txn.js";
import { update } from "./update.js";
import { type Watch, openWatch } from "./watch.js";

export interface ReadOptions extends Options {
  revision?: bigint;
  /** Reads a node's local state, which needs no leader. */
  stale?: boolean;
  /** Like `stale`, if that state is at most this many seconds old. */
  maxStale?: number;
}

export interface PutOptions extends Options, Lifetime {
  ifRevision?: bigint;
  ifAbsent?: boolean;
}

export interface AddOptions extends Options, Bounds {}

export interface CopyOptions extends Options {
  /** Replaces the new key if it exists. */
  overwrite?: boolean;
  /** A condition on the original key. */
  ifRevision?: bigint;
}

export interface ScanOptions extends ReadOptions {
  prefix?: Data;
  start?: Data;
  /** Exclusive. */
  end?: Data;
  /** A part of the key. */
  contains?: Data;
  reverse?: boolean;
  keysOnly?: boolean;
  /** The most keys to read in total. */
  limit?: number;
  pageSize?: number;
}

export interface FolderOptions extends ReadOptions {
  /** The end of a folder's name. Default: "/". */
  delimiter?: Data;
}

export interface DeletePrefixOptions extends Options {
  /** Deletes only this many keys in each write. That is not atomic, but lets other requests run. */
  batchSize?: number;
}

export interface UpdateOptions extends Options {
  /** The seconds after which the key expires, if the update creates it. */
  ttl?: number;
}

export type WatchOptions = Options & { fromRevision?: bigint; previous?: boolean } & (
    { key: Data; prefix?: never } | { prefix: Data; key?: never }
  );

type Page = { items: Wire[]; next: string | null; revision: string };
type UsagePage = WireUsage & { common_prefixes: WireUsage[]; next: string | null };
type WireResult = {
  item?: Wire;
  items?: Wire[];
  deleted?: number;
  value?: string;
  more?: boolean;
  too_large?: boolean;
  forgotten?: boolean;
};

export class Keys {
  /** @internal */
  readonly transport: Transport;

  constructor(servers: string | readonly string[] = "http://127.0.0.1:8081", options: ClientOptions = {}) {
    this.transport = new Transport(servers, options);
  }

  /** Returns the key, or null if it does not exist. */
  async get(key: Data, options: ReadOptions = {}): Promise<Item | null> {
    const call = {
      target: target("/kv", { key, ...reading(options) }),
      headers: { Accept: "application/json" },
      signal: options.signal,
      deadline: options[DEADLINE],
    };
    return toItem(this.transport.send(call));
  }

  /** Stores a value, and returns the revision. Without `ttl`, `lease` or `keepTtl` the key becomes permanent. */
  async put(key: Data, value: Data, options: PutOptions = {}): Promise<bigint> {
    // The copy keeps a retry identical if the caller reuses its buffer.
    const body = typeof value === "string" ? value : toBytes(value).slice();
    const reply = await this.transport.write({
      method: "PUT",
      target: target("/kv", { key, ...lifetime(options) }),
      body,
      headers: condition(options),
      signal: options.signal,
      deadline: options[DEADLINE],
    });
    return revisionOf(reply);
  }

  async putJson(key: Data, value: unknown, options?: PutOptions): Promise<bigint> {
    return this.put(key, JSON.stringify(value), options);
  }

  /** Deletes a key, and returns whether it existed. */
  async delete(key: Data, options: Pick<PutOptions, "ifRevision" | "signal"> = {}): Promise<boolean> {
    const { response } = await this.transport.write({
      method: "DELETE",
      target: target("/kv", { key }),
      headers: condition(options),
      signal: options.signal,
    });
    return response.headers.get("x-conure-deleted") !== "0";
  }

  /** Deletes the keys with a prefix in one write, and returns their number. */
  async deletePrefix(prefix: Data, { batchSize, signal }: DeletePrefixOptions = {}): Promise<number> {
    const range = target("/kv", { prefix, limit: batchSize });
    let deleted = 0;
    try {
      for (;;) {
        const batch = JSON.parse((await this.transport.write({ method: "DELETE", target: range, signal })).text);
        deleted += batch.deleted;
        if (!batch.more) return deleted;
      }
    } catch (error) {
      if (deleted && error instanceof ConureError) error.applied = "unknown";
      throw error;
    }
  }

  /** Adds to a counter atomically and returns the sum, or throws `OutOfBounds`. A missing key counts as 0. */
  async add(key: Data, delta: number | bigint = 1, options: AddOptions = {}): Promise<bigint> {
    return BigInt(
      JSON.parse((await this.#modify({ key, add: integer(delta), ...bounds(options) }, options)).text).value,
    );
  }

  /** Makes a key expire in `ttl` seconds and returns it, or null if it does not exist. */
  async touch(key: Data, ttl: number, { signal }: Options = {}): Promise<Item | null> {
    return toItem(this.#modify({ key, ttl: duration(ttl) ?? "" }, { signal }));
  }

  /** Copies a value and its expiry, and returns the revision. Without `overwrite`, `to` must not exist. */
  async copy(key: Data, to: Data, options: CopyOptions = {}): Promise<bigint> {
    return revisionOf(await this.#modify({ key, copy_to: toBytes(to), overwrite: options.overwrite }, options));
  }

  /** Like `copy`, and deletes `key` in the same revision. */
  async rename(key: Data, to: Data, options: CopyOptions = {}): Promise<bigint> {
    return revisionOf(await this.#modify({ key, rename_to: toBytes(to), overwrite: options.overwrite }, options));
  }

  /**
   * Replaces a value with `change(old)` atomically, keeps its expiry, and returns the new value. `change` is called
   * again if the value changes meanwhile. If it has read metadata such as `version`, any write of the key counts.
   */
  async update<T extends Data>(
    key: Data,
    change: (old: Item | null) => T | Promise<T>,
    options: UpdateOptions = {},
  ): Promise<T> {
    return (await update(this, key, change, { ...options, create: true })) as T;
  }

  /** Like `update`, but a missing key stays missing, and the result is then null. */
  async updateExisting<T extends Data>(
    key: Data,
    change: (old: Item) => T | Promise<T>,
    { signal }: Options = {},
  ): Promise<T | null> {
    return update(this, key, (old) => change(old as Item), { signal, create: false });
  }

  /** Runs `then` if all comparisons hold, and `otherwise` if not, as one atomic write. */
  async txn(compare: Compare[], then: Op[], otherwise: Op[] = [], options: Options = {}): Promise<Result> {
    const { text } = await this.transport.write({
      method: "POST",
      target: "/txn",
      body: stringify({ compare, success: then, failure: otherwise }),
      signal: options.signal,
      deadline: options[DEADLINE],
    });
    const done = parse<{ succeeded: boolean; revision: string; results: WireResult[] }>(text);
    const results = done.results.map(
      ({ item, items = item ? [item] : [], deleted = 0, more, too_large, forgotten, value }) => ({
        items: items.map((it) => new Item(it)),
        deleted,
        incomplete: Boolean(more || too_large || forgotten),
        ...(value !== undefined && { value: BigInt(value) }),
      }),
    );
    return { succeeded: done.succeeded, revision: BigInt(done.revision), results };
  }

  /** Returns the revision of the store. `prefix` is any that the user may read. */
  async revision(prefix: Data = "", options: Options = {}): Promise<bigint> {
    return BigInt((await this.#page({ prefix, keys_only: true, limit: 1 }, options)).revision);
  }

  /** Yields keys in order, all as of one revision. */
  async *scan(options: ScanOptions = {}): AsyncGenerator<Item, void> {
    if (typeof options !== "object" || ArrayBuffer.isView(options))
      throw new TypeError('scan takes options, such as { prefix: "app/" }');
    const { prefix = "", start, end, contains, reverse, keysOnly, pageSize = 1000 } = options;
    let remaining = options.limit ?? Infinity;
    if (remaining < 0 || Math.floor(remaining) !== remaining)
      throw new TypeError("the limit of a scan must be a whole number; omit it to read all keys");
    for (let query: object = { prefix, start, end, contains, reverse, keys_only: keysOnly }; remaining > 0;) {
      const limit = Math.min(pageSize, remaining);
      const { items, next } = await this.#page({ ...reading(options), ...query, limit }, options);
      remaining -= items.length;
      for (const item of items) yield new Item(item);
      if (!next) return;
      query = { cursor: next, revision: undefined };
    }
  }

  /** Returns the number of keys with a prefix, without reading them. */
  async count(prefix: Data = "", options: ReadOptions = {}): Promise<number> {
    return (await this.usage(prefix, options)).count;
  }

  /** Returns the number and the size of the keys with a prefix. */
  async usage(prefix: Data = "", options: ReadOptions = {}): Promise<Usage> {
    return toUsage(await this.#page<UsagePage>({ prefix, usage: true, ...reading(options) }, options), toBytes(prefix));
  }

  /** Yields the usage of each folder in order. A folder ends with the first delimiter after the prefix. */
  async *folders(prefix: Data = "", options: FolderOptions = {}): AsyncGenerator<Usage, void> {
    const query = { prefix, usage: true, delimiter: options.delimiter ?? "/", ...reading(options) };
    for (let position = {}; ;) {
      const page = await this.#page<UsagePage>({ ...query, ...position }, options);
      for (const folder of page.common_prefixes) yield toUsage(folder);
      if (!page.next) return;
      position = { cursor: page.next, revision: undefined };
    }
  }

  /** Yields the retained versions of a key, newest first. */
  async *history(key: Data, { signal }: Options = {}): AsyncGenerator<Change, void> {
    for (let revision: string | null | undefined; revision !== null;) {
      const page: Page = await this.#page({ key, history: true, revision }, { signal });
      for (const item of page.items) yield toChange({ ...item, key_base64: base64(key) });
      revision = page.next;
    }
  }

  /**
   * Yields each change of a key or prefix once, from `fromRevision` or from the time at which it opens. This client's
   * writes wait for that, and so does `ready`.
   */
  watch({ key, prefix, fromRevision, previous, signal }: WatchOptions): Watch {
    const cursor = {
      target: target("/watch", { key, prefix, from_revision: fromRevision, prev: previous }),
      position: fromRevision,
    };
    return openWatch(this.transport, cursor, signal);
  }

  /** Ends all calls and watches with the error `closed`. Leases that were not released expire. */
  close(): void {
    this.transport.close();
  }

  #modify(query: Parameters<typeof target>[1], options: PutOptions): Promise<Reply> {
    const headers = { Accept: "application/json", ...condition(options) };
    return this.transport.write({ method: "POST", target: target("/kv", query), headers, signal: options.signal });
  }

  async #page<T = Page>(query: Parameters<typeof target>[1], { signal, [DEADLINE]: deadline }: Options): Promise<T> {
    return parse((await this.transport.send({ target: target("/kv", query), signal, deadline })).text);
  }
}

const revisionOf = ({ response }: Reply): bigint => BigInt(response.headers.get("x-conure-revision") ?? 0);

async function toItem(reply: Promise<Reply>): Promise<Item | null> {
  try {
    const { text, response } = await reply;
    const ttl = response.headers.get("x-conure-ttl");
    return new Item(parse(text), ttl ? parseInt(ttl) / 1000 : undefined);
  } catch (error) {
    if (hasCode(error, "key_not_found")) return null;
    throw error;
  }
}

function reading({ revision, stale, maxStale }: ReadOptions): Parameters<typeof target>[1] {
  return { revision, stale: stale || maxStale !== undefined, max_stale: duration(maxStale) };
}

function condition({ ifRevision, ifAbsent }: PutOptions): Record<string, string> {
  return {
    ...(ifRevision !== undefined && { "If-Match": `"${ifRevision}"` }),
    ...(ifAbsent && { "If-None-Match": "*" }),
  };
}
