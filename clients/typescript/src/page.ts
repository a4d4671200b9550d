// Pages whose token is their last key. The prefix still applies, so a forged token reveals no other keys.

import { ConureError } from "./errors.js";
import type { Keys } from "./keys.js";
import { DEADLINE, type Data, type Item, type Page, concat, toByteString } from "./model.js";
import type { PageOptions } from "./options.js";

export async function readPage(db: Keys, options: PageOptions): Promise<Page> {
  const { prefix = "", limit = 100, token, contains, reverse, keysOnly, revision, stale, maxStale, signal } = options;
  if (!Number.isInteger(limit) || limit < 1)
    throw new ConureError("the limit of a page must be a whole number, and at least 1", "bad_parameter");
  const last = token ? keyOf(token, prefix) : undefined;
  const rest = last && (reverse ? { end: last } : { start: concat(last, "\0") });
  const read = { revision, stale, maxStale, signal, [DEADLINE]: db.transport.deadline };
  // One more key tells whether a page follows.
  const sizes = { limit: limit + 1, pageSize: limit + 1 };
  const items: Item[] = [];
  for await (const item of db.scan({ prefix, contains, reverse, keysOnly, ...rest, ...read, ...sizes }))
    items.push(item);
  return { items: items.slice(0, limit), next: items.length > limit ? tokenOf(items[limit - 1].key) : null };
}

const tokenOf = (key: Uint8Array): string => key.toBase64({ alphabet: "base64url", omitPadding: true });

function keyOf(token: string, prefix: Data): Uint8Array {
  if (typeof token === "string" && /^[\w-]+$/.test(token) && token.length % 4 !== 1) {
    const key = Uint8Array.fromBase64(token, { alphabet: "base64url" });
    if (toByteString(key).startsWith(toByteString(prefix))) return key;
  }
  throw new ConureError("invalid token; pass the `next` of a page with the same prefix", "bad_parameter");
}
