// Records, and their representation in the HTTP API.

/** Bytes, or text that is encoded as UTF-8. */
export type Data = Uint8Array | string;

/** @internal */
export const DEADLINE = Symbol("deadline");

export interface Options {
  signal?: AbortSignal;
  /** The end of an operation that consists of several calls, by the clock of clock.ts. @internal */
  [DEADLINE]?: number;
}

export type Wire = Partial<
  Record<
    | "key"
    | "key_base64"
    | "value"
    | "value_base64"
    | "lease"
    | "user"
    | "kind"
    | "revision"
    | "mod_revision"
    | "create_revision",
    string
  >
> & { version?: number; time_ms?: number; previous?: Wire | null };

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
const strictDecoder = new TextDecoder("utf-8", { ignoreBOM: true, fatal: true });

/** A key and its value. `JSON.stringify` writes both as text, or as `{ base64 }`, and the revisions as strings. */
export class Item {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  /** The revision of the key's last write. */
  readonly revision: bigint;
  readonly createRevision: bigint;
  readonly version: number;
  readonly lease?: string;
  /** The seconds until the key expires. `get` and `touch` report it. */
  readonly ttl?: number;
  /** The time of its last write in milliseconds since the Unix epoch, if the store has recorded it. */
  readonly timeMs?: number;
  /** The user who made that write. */
  readonly user?: string;

  /** @internal */
  constructor(wire: Wire, ttl?: number) {
    this.key = fromField(wire.key, wire.key_base64);
    this.value = fromField(wire.value, wire.value_base64);
    this.revision = BigInt(wire.mod_revision ?? wire.revision ?? 0);
    this.createRevision = BigInt(wire.create_revision ?? 0);
    this.version = wire.version ?? 0;
    this.lease = wire.lease;
    this.ttl = ttl;
    this.timeMs = wire.time_ms;
    this.user = wire.user;
  }

  get keyText(): string {
    return decoder.decode(this.key);
  }

  get text(): string {
    return decoder.decode(this.value);
  }

  json<T = unknown>(): T {
    return JSON.parse(this.text.trimStart());
  }

  /** A replacer gets this result instead of the item, so it keeps the item's methods and bytes. @internal */
  toJSON(): object {
    const [key, value] = [this.key, this.value].map(serializable);
    const fields = { ...this, key, value, revision: `${this.revision}`, createRevision: `${this.createRevision}` };
    return Object.setPrototypeOf(fields, Item.prototype);
  }
}

/** Returns a view of `bytes` that appears in JSON as its text, or as `{ base64 }` if it is not UTF-8. */
function serializable(bytes: Uint8Array): Uint8Array {
  const toJSON = (): string | object => {
    try {
      return strictDecoder.decode(bytes);
    } catch {
      return { base64: base64(bytes) };
    }
  };
  return Object.defineProperty(bytes.subarray(), "toJSON", { value: toJSON });
}

/** Consecutive keys of a prefix. */
export interface Page {
  items: Item[];
  /** The token of the following page, or null on the last one. */
  next: string | null;
}

/** A change of a key. Unless it is a put, only `key`, `revision`, `timeMs`, `user` and `previous` are meaningful. */
export type Change = Item & {
  readonly kind: "put" | "delete" | "expire";
  /** The key before the change, if it existed and the watch has `previous: true`. */
  readonly previous?: Item;
};

export function toChange(wire: Wire, kind = wire.kind): Change {
  const { key, key_base64, previous } = wire;
  return Object.assign(
    new Item(wire),
    { kind },
    previous && { previous: new Item({ ...previous, key, key_base64 }) },
  ) as Change;
}

/** The keys with a prefix. */
export interface Usage {
  prefix: Uint8Array;
  prefixText: string;
  count: number;
  /** The length of the keys and their values. */
  bytes: number;
}

export type WireUsage = { prefix?: string; prefix_base64?: string; count: number; bytes: number };

export function toUsage(wire: WireUsage, prefix = fromField(wire.prefix, wire.prefix_base64)): Usage {
  return { prefix, prefixText: decoder.decode(prefix), count: wire.count, bytes: wire.bytes };
}

// Revisions pass through JSON as strings, because a number has only 53 bits. The patterns cannot match inside a JSON
// string, where quotes are escaped.
export const parse = <T>(json: string): T => JSON.parse(json.replace(/([{,]"(?:\w*revision|next)":)(\d+)/g, '$1"$2"'));
export const stringify = (document: object): string =>
  JSON.stringify(document).replace(/([{,]"\w*revision":)"(\d+)"/g, "$1$2");

export const duration = (seconds?: number): string | undefined =>
  seconds === undefined ? undefined : `${Math.ceil(seconds * 1000)}ms`;

/** Without any of these, a put makes its key permanent. */
export interface Lifetime {
  /** The seconds after which the key expires. */
  ttl?: number;
  lease?: string;
  /** Keeps the key's expiry time or lease. */
  keepTtl?: boolean;
}

export function lifetime({ ttl, lease, keepTtl }: Lifetime): { ttl?: string; lease?: string } {
  if (keepTtl && ttl !== undefined) throw new TypeError("ttl and keepTtl are mutually exclusive");
  // Without a type checker, `ttl` may be written as in the HTTP API.
  return { ttl: keepTtl || `${ttl}` === "keep" ? "keep" : duration(ttl), lease };
}

/** The options of an add. */
export interface Bounds {
  /** The lowest and the highest sum that may be stored. */
  min?: number | bigint;
  max?: number | bigint;
  /** The seconds after which the key expires, if the add creates it. */
  ttl?: number;
}

export const bounds = ({ min, max, ttl }: Bounds): Record<string, string | undefined> => ({
  min: integer(min),
  max: integer(max),
  ttl: duration(ttl),
});

export function integer(number?: number | bigint): string | undefined {
  if (number === undefined || typeof number === "bigint" || Number.isSafeInteger(number)) return number?.toString();
  throw new TypeError(`expected a bigint or an integer below 2^53, got ${number}`);
}

export function toBytes(data: Data): Uint8Array {
  if (typeof data === "string") return encoder.encode(data);
  if (ArrayBuffer.isView(data)) return new Uint8Array(data.buffer, data.byteOffset, data.byteLength);
  throw new TypeError(`expected a string or a Uint8Array, got ${typeof data}; convert it, or use putJson`);
}

export const concat = (...parts: Data[]): Uint8Array => Uint8Array.from(parts.flatMap((part) => [...toBytes(part)]));

export const base64 = (data: Data): string => toBytes(data).toBase64();

/** Builds a request target. Parameters that are undefined or false are omitted. */
export function target(path: string, query: Record<string, Data | number | bigint | boolean | undefined>): string {
  const pairs = [];
  for (const [name, value] of Object.entries(query)) {
    if (value === undefined || value === false) continue;
    const text =
      typeof value === "object"
        ? toByteString(value).replace(/\W/g, (it) => `%${it.charCodeAt(0).toString(16).padStart(2, "0")}`)
        : encodeURIComponent(`${value}`);
    pairs.push(`${name}=${text}`);
  }
  return `${path}?${pairs.join("&")}`;
}

export function toByteString(data: Data): string {
  const bytes = toBytes(data);
  let string = "";
  for (let at = 0; at < bytes.length; at += 8192) string += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return string;
}

function fromField(text: string | undefined, encoded = ""): Uint8Array {
  return text === undefined ? Uint8Array.fromBase64(encoded) : encoder.encode(text);
}
