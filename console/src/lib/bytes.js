// Conversions between bytes and text. A key is a byte string: a string with one character per byte, so that `<` and
// `startsWith` agree with the server's order. A value is a Uint8Array.

/** @typedef {Uint8Array<ArrayBuffer>} Bytes */

export const MAX_KEY_BYTES = 4096;

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** A backslash that looks like an escape, a possible UTF-8 sequence, or another byte outside printable ASCII. */
const SPECIAL =
  /\\(?=x[\da-fA-F]{2})|[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -~]/g;

/** Characters that look like nothing or like a space. The selector of an emoji's colour form is left out. */
const INVISIBLE = /(?!\ufe0f)[\p{Cc}\p{Cf}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]/u;

/** @param {string} text */
export const encode = (text) => encoder.encode(text);

/** Returns null unless the bytes are valid UTF-8. @param {Bytes} bytes */
export function decode(bytes) {
  try {
    return decoder.decode(bytes);
  } catch {
    return null;
  }
}

/** @param {Bytes} bytes */
export function toByteString(bytes) {
  let string = "";
  for (let at = 0; at < bytes.length; at += 8192) string += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return string;
}

/** @param {string} string */
export function fromByteString(string) {
  const bytes = new Uint8Array(string.length);
  for (let at = 0; at < string.length; at++) bytes[at] = string.charCodeAt(at);
  return bytes;
}

/** Returns the byte string of a text. @param {string} text */
export const utf8 = (text) => (/^[ -~]*$/.test(text) ? text : toByteString(encode(text)));

/** @param {Bytes} a @param {Bytes} b */
export const areEqual = (a, b) => a.length === b.length && a.every((byte, at) => byte === b[at]);

/** @param {string} byte */
export const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/**
 * Converts a byte string to text, with `\xNN` for invalid UTF-8 and invisible characters. Different bytes give
 * different text.
 * @param {string} string
 * @param {string} keep control characters to leave as they are; text that has these also keeps all its spaces
 */
export function escape(string, keep = "") {
  const escaped = string.replace(SPECIAL, (match) => {
    if (keep.includes(match)) return match;
    const text = match.length > 1 && decode(fromByteString(match));
    return text && !INVISIBLE.test(text) ? text : match.replace(/./gs, (byte) => `\\x${hex(byte)}`);
  });
  return keep ? escaped : escaped.replace(/^ | (?= |$)/g, "\\x20");
}

/** @param {string} _ @param {string} digits */
const fromHex = (_, digits) => String.fromCharCode(parseInt(digits, 16));

/** Reverses `escape`. Any other backslash is literal. @param {string} text */
export const unescape = (text) => utf8(text).replace(/\\x([\da-fA-F]{2})/g, fromHex);

/** @param {string} string */
export const percentEncode = (string) => string.replace(/[^\w.~-]/g, (byte) => `%${hex(byte).toUpperCase()}`);

/** @param {string} text */
export const percentDecode = (text) => utf8(text).replace(/%([\da-f]{2})/gi, fromHex);

/**
 * Reads the field `name` or `name_base64` of a JSON document as a byte string.
 * @param {Record<string, unknown>} document @param {string} name
 */
export function bytesField(document, name) {
  const text = document[name];
  return typeof text === "string" ? utf8(text) : atob(String(document[`${name}_base64`] ?? ""));
}

/** @param {Bytes} bytes @param {number} offset the position of `bytes` in their value */
export function hexDump(bytes, offset = 0) {
  const lines = toByteString(bytes).match(/.{1,16}/gs) ?? [];
  const format = (/** @type {string} */ line, /** @type {number} */ index) => {
    const address = (offset + 16 * index).toString(16).padStart(8, "0");
    return `${address}  ${[...line].map(hex).join(" ").padEnd(47)}  ${line.replace(/[^ -~]/g, ".")}`;
  };
  return lines.map(format).join("\n");
}
