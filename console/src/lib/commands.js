// The curl and conuresh commands for an action, quoted for a POSIX shell.

import { decode, fromByteString, hex, percentEncode, toByteString, utf8 } from "./bytes.js";

/**
 * @import {Bytes} from "./bytes.js"
 * @typedef {object} Call a request of the HTTP API
 * @property {string} path
 * @property {string} [method]
 * @property {Record<string, string | number | boolean | undefined>} [query] strings are byte strings
 * @property {Record<string, string>} [headers]
 * @property {Bytes | string} [body]
 */

/** A larger value is read from a file, because Linux limits an argument to 128 KiB and an escape takes four bytes. */
export const MAX_INLINE_BYTES = 24 * 1024;
export const VALUE_FILE = "value.bin";

/** @param {string} text */
export const quote = (text) => (/^\w[\w./:,-]*$|^-[\w-]*$/.test(text) ? text : `'${text.replaceAll("'", `'\\''`)}'`);

/** @param {Call} call @param {URL | string} base */
export function urlOf({ path, query = {} }, base) {
  const pairs = Object.entries(query).filter(([, value]) => value !== undefined);
  const search = pairs.map(([name, value]) => `${name}=${percentEncode(String(value))}`).join("&");
  return new URL(search ? `${path}?${search}` : path, base).href;
}

/** @param {Call} call @param {URL | string} base @param {boolean} needsToken */
export function curl(call, base, needsToken) {
  const { method = "GET", headers = {}, body, path } = call;
  const words = ["curl", ...(method === "GET" ? [] : ["-X", method]), quote(urlOf(call, base))];
  if (path === "watch") words.push("-N");
  if (path === "backup") words.push("-f -o conuredb.backup");
  if (needsToken) words.push('-H "Authorization: Bearer $CONURE_TOKEN"');
  for (const [name, value] of Object.entries(headers)) {
    if (name !== "Idempotency-Key") words.push("-H", quote(`${name}: ${value}`));
  }
  const command = words.join(" ");
  if (body === undefined) return command;
  if (typeof body !== "string" && body.length > MAX_INLINE_BYTES) return `${command} --data-binary @${VALUE_FILE}`;
  const bytes = typeof body === "string" ? utf8(body) : toByteString(body);
  const text = pasteable(bytes);
  return text === null
    ? `echo ${btoa(bytes)} | base64 -d | ${command} --data-binary @-`
    : `${command} --data-raw ${quote(text)}`;
}

/** @param {string[]} words byte strings @param {URL | string} base */
export function conuresh(words, base) {
  const server = String(base).replace(/(\/eventual)?\/$/, "");
  const program = `conuresh --server ${quote(server)}${String(base).endsWith("/eventual/") ? " --eventual" : ""}`;
  const texts = words.map(pasteable);
  if (texts.every((text) => text !== null)) return `${program} ${texts.map(quote).join(" ")}`;
  const escaped = (/** @type {string} */ word) => word.replace(/[^ -~]|["'\\]/g, (byte) => `\\x${hex(byte)}`);
  const line = words.map((word) => (/^[\w-]+$/.test(word) ? word : `"${escaped(word)}"`)).join(" ");
  return `printf '%s\\n' ${quote(line)} | ${program}`;
}

/** Keeps operands from being read as options. @param {string[]} words */
export const operands = (...words) => (words.some((word) => word.startsWith("-")) ? ["--", ...words] : words);

/** Returns a byte string as text if a clipboard and a terminal pass it on unchanged. @param {string} string */
function pasteable(string) {
  const text = decode(fromByteString(string));
  return text === null || /[^\P{Cc}\n]|\p{Cf}/u.test(text) ? null : text;
}
