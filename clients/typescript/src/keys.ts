// The calls on keys.

import { IS_BROWSER } from "./connections.js";
import { ConureError, hasCode } from "./errors.js";
import {
  type Change,
  DEADLINE,
  type Data,
  Item,
  type Options,
  type Page,
  type Usage,
  type Wire,
  type WireUsage,
  base64,
  bounds,
  concat,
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
import {
  type AddOptions,
  type ClientOptions,
  type CopyOptions,
  type DeletePrefixOptions,
  type FolderOptions,
  NAMES,
  type PageOptions,
  type PutOptions,
  type ReadOptions,
  type ScanOptions,
  type UpdateOptions,
  type WatchOptions,
  checked,
} from "./options.js";
import { readPage } from "./page.js";
import { type Reply, Transport } from "./transport.js";
import type { Compare, Op, Result } from "./txn.js";
import { update } from "./update.js";
import { type Watch, openWatch } from "./watch.js";

/** The gets that one `getMany` has in flight. */
const CONCURRENT_GETS = 16;

type WirePage = { items: Wire[]; next: string | null; revision: string };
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
    this.transport = new Transport(servers, checked("Client", options, NAMES.client));
  }

  /** Returns the key, or null if it does not exist. */
  async get(key: Data, options: ReadOptions = {}): Promise<Item | null> {
    return this.#get({ key, ...reading(checked("get", options, NAMES.read)) }, options);
  }

  /** Returns the keys in the given order, all as of one revision, with null for each that does not exist. */
  async getMany(keys: readonly Data[], options: ReadOptions = {}): Promise<(Item | null)[]> {
    if (!Array.isArray(keys)) throw new TypeError("getMany takes an array of keys; use get for a single one");
    let query = reading(checked("getMany", options, NAMES.read));
    const [signal, deadline] = [options.signal, this.transport.deadline];
    if (keys.length && options.revision === undefined) {
      const range = target("/kv", { start: keys[0], end: concat(keys[0], "\0"), keys_only: true, ...query });
      const { text, response } = await this.transport.send({ target: range, signal, deadline });
      // The gets may reach other nodes, which must know where the revision is from.
      const source = response.headers.get("x-conure-served-by") ?? undefined;
      query = { ...query, revision: parse<WirePage>(text).revision, revision_from: source };
    }
    const get = (key: Data) => this.#get({ key, ...query }, { signal, [DEADLINE]: deadline });
    const items: (Item | null)[] = [];
    while (items.length < keys.length) {
      const batch = keys.slice(items.length, items.length + CONCURRENT_GETS);
      items.push(...(await Promise.all(batch.map(get))));
    }
    return items;
  }

  /** Stores a value, and returns the revision. Without `ttl`, `lease` or `keepTtl` the key becomes permanent. */
  async put(key: Data, value: Data, options: PutOptions = {}): Promise<bigint> {
    checked("put", options, NAMES.put);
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
    checked("delete", options, NAMES.delete);
    const { response } = await this.transport.write({
      method: "DELETE",
      target: target("/kv", { key }),
      headers: condition(options),
      signal: options.signal,
    });
    return response.headers.get("x-conure-deleted") !== "0";
  }

  /** Deletes the keys with a prefix in one write, and returns their number. */
  async deletePrefix(prefix: Data, options: DeletePrefixOptions = {}): Promise<number> {
    const { batchSize, signal } = checked("deletePrefix", options, NAMES.deletePrefix);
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
    checked("add", options, NAMES.add);
    return BigInt(
      JSON.parse((await this.#modify({ key, add: integer(delta), ...bounds(options) }, options)).text).value,
    );
  }

  /** Makes a key expire in `ttl` seconds and returns it, or null if it does not exist. */
  async touch(key: Data, ttl: number, options: Options = {}): Promise<Item | null> {
    const { signal } = checked("touch", options, NAMES.common);
    return toItem(this.#modify({ key, ttl: duration(ttl) ?? "" }, { signal }));
  }

  /** Copies a value and its expiry, and returns the revision. Without `overwrite`, `to` must not exist. */
  async copy(key: Data, to: Data, options: CopyOptions = {}): Promise<bigint> {
    checked("copy", options, NAMES.copy);
    return revisionOf(await this.#modify({ key, copy_to: toBytes(to), overwrite: options.overwrite }, options));
  }

  /** Like `copy`, and deletes `key` in the same revision. */
  async rename(key: Data, to: Data, options: CopyOptions = {}): Promise<bigint> {
    checked("rename", options, NAMES.copy);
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
    return (await update(this, key, change, { ...checked("update", options, NAMES.update), create: true })) as T;
  }

  /** Like `update`, but a missing key stays missing, and the result is then null. */
  async updateExisting<T extends Data>(
    key: Data,
    change: (old: Item) => T | Promise<T>,
    options: Options = {},
  ): Promise<T | null> {
    const { signal } = checked("updateExisting", options, NAMES.common);
    return update(this, key, (old) => change(old as Item), { signal, create: false });
  }

  /** Runs `then` if all comparisons hold, and `otherwise` if not, as one atomic write. */
  async txn(compare: Compare[], then: Op[], otherwise: Op[] = [], options: Options = {}): Promise<Result> {
    checked("txn", options, NAMES.common);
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
    checked("revision", options, NAMES.common);
    return BigInt((await this.#page({ prefix, keys_only: true, limit: 1 }, options, true)).revision);
  }

  /** Yields keys in order, all as of one revision. */
  async *scan(options: ScanOptions = {}): AsyncGenerator<Item, void> {
    if (typeof options !== "object" || ArrayBuffer.isView(options))
      throw new TypeError('scan takes options, such as { prefix: "app/" }');
    const {
      prefix = "",
      start,
      end,
      contains,
      reverse,
      keysOnly,
      pageSize = 1000,
    } = checked("scan", options, NAMES.scan);
    let remaining = options.limit ?? Infinity;
    if (remaining < 0 || Math.floor(remaining) !== remaining)
      throw new TypeError("the limit of a scan must be a whole number; omit it to read all keys");
    for (let query: object = { prefix, start, end, contains, reverse, keys_only: keysOnly }; remaining > 0;) {
      const limit = Math.min(pageSize, remaining);
      const { items, next } = await this.#page({ ...reading(options), ...query, limit }, options, limit === remaining);
      remaining -= items.length;
      for (const item of items) yield new Item(item);
      if (!next) return;
      query = { cursor: next, revision: undefined };
    }
  }

  /**
   * Returns the first keys, or with the `next` of a page as `token`, those that follow that page. A token fits in a URL
   * and does not expire. Each page shows the keys as they are when it is read.
   */
  async page(options: PageOptions = {}): Promise<Page> {
    if (typeof options !== "object" || ArrayBuffer.isView(options))
      throw new TypeError('page takes options, such as { prefix: "app/" }');
    return readPage(this, checked("page", options, NAMES.page));
  }

  /** Returns the number of keys with a prefix, without reading them. */
  async count(prefix: Data = "", options: ReadOptions = {}): Promise<number> {
    const query = { prefix, usage: true, ...reading(checked("count", options, NAMES.read)) };
    return (await this.#page<UsagePage>(query, options)).count;
  }

  /** Returns the number and the size of the keys with a prefix. */
  async usage(prefix: Data = "", options: ReadOptions = {}): Promise<Usage> {
    checked("usage", options, NAMES.read);
    return toUsage(await this.#page<UsagePage>({ prefix, usage: true, ...reading(options) }, options), toBytes(prefix));
  }

  /** Yields the usage of each folder in order. A folder ends with the first delimiter after the prefix. */
  async *folders(prefix: Data = "", options: FolderOptions = {}): AsyncGenerator<Usage, void> {
    checked("folders", options, NAMES.folders);
    const query = { prefix, usage: true, delimiter: options.delimiter ?? "/", ...reading(options) };
    for (let position = {}; ;) {
      const page = await this.#page<UsagePage>({ ...query, ...position }, options);
      for (const folder of page.common_prefixes) yield toUsage(folder);
      if (!page.next) return;
      position = { cursor: page.next, revision: undefined };
    }
  }

  /** Yields the retained versions of a key, newest first. */
  async *history(key: Data, options: Options = {}): AsyncGenerator<Change, void> {
    const { signal } = checked("history", options, NAMES.common);
    for (let revision: string | null | undefined; revision !== null;) {
      const page: WirePage = await this.#page({ key, history: true, revision }, { signal });
      for (const item of page.items) yield toChange({ ...item, key_base64: base64(key) });
      revision = page.next;
    }
  }

  /**
   * Yields each change of a key or prefix once, from `fromRevision` or from the time at which it opens. This client's
   * writes wait for that, and so does `ready`.
   */
  watch(options: WatchOptions): Watch {
    const { key, prefix, fromRevision, previous, signal } = checked("watch", options, NAMES.watch);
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

  #get(query: Parameters<typeof target>[1], { signal, [DEADLINE]: deadline }: Options): Promise<Item | null> {
    const headers = { Accept: "application/json" };
    return toItem(this.transport.send({ target: target("/kv", query), headers, signal, deadline }));
  }

  #modify(query: Parameters<typeof target>[1], options: PutOptions): Promise<Reply> {
    const headers = { Accept: "application/json", ...condition(options) };
    return this.transport.write({ method: "POST", target: target("/kv", query), headers, signal: options.signal });
  }

  /** With `isLast`, no page follows a full one, so the server pins no revision. A browser would need a preflight to say so. */
  async #page<T = WirePage>(
    query: Parameters<typeof target>[1],
    { signal, [DEADLINE]: deadline }: Options,
    isLast = false,
  ): Promise<T> {
    const headers = isLast && !IS_BROWSER ? { "X-Conure-Last-Page": "true" } : undefined;
    return parse((await this.transport.send({ target: target("/kv", query), headers, signal, deadline })).text);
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
