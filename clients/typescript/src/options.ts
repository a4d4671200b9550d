// The options of the calls, and the warning about one that a call does not have.

import type { Bounds, Data, Lifetime, Options } from "./model.js";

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

export interface PageOptions extends Omit<ScanOptions, "start" | "end" | "pageSize"> {
  /** The most keys on the page. Default: 100. */
  limit?: number;
  /** The `next` of the previous page. */
  token?: string | null;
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
  /** To create no key, call `updateExisting`. */
  create?: never;
}

export type WatchOptions = Options & { fromRevision?: bigint; previous?: boolean } & (
    { key: Data; prefix?: never } | { prefix: Data; key?: never }
  );

export interface LockOptions extends Options {
  /** The seconds for which a holder that has crashed blocks the others. Default: 10. */
  ttl?: number;
}

export interface MirrorOptions extends Options {
  /** The limit on the keys and values, plus 256 bytes per key. Default: 64 MiB. */
  maxBytes?: number;
}

export interface ClientOptions {
  /** With a password, the client logs in, and again when its token expires. */
  user?: string;
  password?: string;
  token?: string;
  /** The seconds after which a call fails, including all waits and retries. Default: 15. */
  timeout?: number;
  /** Replaces the global `fetch`, for example to present a client certificate. */
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
}

/** The names of the options in `T`. The compiler keeps each list complete. */
type Names<T> = Record<keyof T & string, true>;

const common: Names<Options> = { signal: true };
const read: Names<ReadOptions> = { ...common, revision: true, stale: true, maxStale: true };
const lifetime: Names<Lifetime> = { ttl: true, lease: true, keepTtl: true };
const bounds: Names<Bounds> = { min: true, max: true, ttl: true };
const range = { ...read, prefix: true, contains: true, reverse: true, keysOnly: true, limit: true } as const;

/** @internal */
export const NAMES = {
  common,
  read,
  lifetime,
  bounds,
  client: { user: true, password: true, token: true, timeout: true, fetch: true } satisfies Names<ClientOptions>,
  put: { ...common, ...lifetime, ifRevision: true, ifAbsent: true } satisfies Names<PutOptions>,
  delete: { ...common, ifRevision: true },
  deletePrefix: { ...common, batchSize: true } satisfies Names<DeletePrefixOptions>,
  add: { ...common, ...bounds } satisfies Names<AddOptions>,
  copy: { ...common, overwrite: true, ifRevision: true } satisfies Names<CopyOptions>,
  update: { ...common, ttl: true } satisfies Names<Omit<UpdateOptions, "create">>,
  scan: { ...range, start: true, end: true, pageSize: true } satisfies Names<ScanOptions>,
  page: { ...range, token: true } satisfies Names<PageOptions>,
  folders: { ...read, delimiter: true } satisfies Names<FolderOptions>,
  watch: { ...common, key: true, prefix: true, fromRevision: true, previous: true } satisfies Names<WatchOptions>,
  lock: { ...common, ttl: true } satisfies Names<LockOptions>,
  mirror: { ...common, maxBytes: true } satisfies Names<MirrorOptions>,
};

/** Each warning is given once. Beyond this many, the options are probably data. */
const MAX_WARNINGS = 100;
const warnings = new Set<string>();

/** Returns `options`, after a warning about any that `call` ignores. An error would stop programs that work. @internal */
export function checked<T>(call: string, options: T, names: object): T {
  for (const [name, value] of Object.entries(typeof options === "object" ? (options ?? {}) : { options })) {
    if (value === undefined || Object.hasOwn(names, name)) continue;
    const what = typeof options === "object" ? `the option ${JSON.stringify(name)}` : `a ${typeof options} as options`;
    const remedy =
      call === "update" && name === "create"
        ? "call updateExisting to create no key"
        : `it takes { ${Object.keys(names).join(", ")} }`;
    const warning = `conuredb: ${call} ignores ${what}; ${remedy}`;
    if (warnings.has(warning) || warnings.size >= MAX_WARNINGS) continue;
    warnings.add(warning);
    console.warn(warning);
  }
  return options;
}
