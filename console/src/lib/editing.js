// The round trip of a value through a text area, which holds only Unicode and turns every line ending into LF.

import { decode, encode, escape, fromByteString, toByteString, unescape } from "./bytes.js";
import { isJsonDocument } from "./json.js";

/**
 * @import {Bytes} from "./bytes.js"
 * @typedef {{text: string, format: "Text" | "JSON" | "Escaped", newline: string}} Editable
 */

/** Chooses the most readable format that preserves every byte. @param {Bytes} value @returns {Editable} */
export function toEditable(value) {
  const text = decode(value);
  const newline = text?.includes("\r\n") ? "\r\n" : "\n";
  if (text === null || /[^\P{Cc}\t]/u.test(text.replaceAll(newline, ""))) return toEscaped(value);
  return { text: text.replaceAll(newline, "\n"), format: isJsonDocument(text) ? "JSON" : "Text", newline };
}

/** @param {Bytes} value @returns {Editable} */
export const toEscaped = (value) => ({ text: escape(toByteString(value), "\n\t"), format: "Escaped", newline: "\n" });

/** @param {Editable} editable */
export function fromEditable({ text, format, newline }) {
  return format === "Escaped" ? fromByteString(unescape(text)) : encode(text.replaceAll("\n", newline));
}
