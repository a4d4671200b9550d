// A value as text, formatted JSON or a hex dump. A large value is shown in parts, because layout would block the page.

import { decode, escape, hexDump, toByteString } from "../lib/bytes.js";
import { number } from "../lib/format.js";
import { formatJson, isJsonDocument } from "../lib/json.js";
import { copy } from "./dialog.js";
import { h, patch } from "./dom.js";
import { button, segments } from "./widgets.js";

/** @import {Bytes} from "../lib/bytes.js" */

const PART_BYTES = 16 * 1024;
const MAX_JSON_BYTES = 1024 * 1024;

/** Returns a function that shows a value in `slot`, and keeps the chosen format between calls. @param {HTMLElement} slot */
export function valueViewer(slot) {
  let [chosen, part] = ["", 0];
  return (/** @type {Bytes} */ value) => {
    const text = decode(value);
    const json = text && value.length <= MAX_JSON_BYTES && isJsonDocument(text) ? formatJson(text) : "";
    const formats = json ? ["JSON", "Text", "Hex"] : ["Text", "Hex"];

    /** @param {string} wantedFormat @param {number} wantedPart */
    function render(wantedFormat, wantedPart) {
      chosen = wantedFormat;
      const format = formats.includes(chosen) ? chosen : text === null || text.includes("\0") ? "Hex" : formats[0];
      const source = format === "JSON" ? json : format === "Text" ? (text ?? value) : value;
      const parts = Math.ceil(source.length / PART_BYTES);
      part = Math.max(0, Math.min(wantedPart, parts - 1));
      const pager = parts > 1 && [
        button("Previous", () => render(chosen, part - 1), { class: "small" }),
        h("small", {}, `Part ${number(part + 1)} of ${number(parts)}`),
        button("Next", () => render(chosen, part + 1), { class: "small" }),
      ];
      const content = partOf(source, format, part);
      patch(
        slot,
        h(
          "div",
          "heading",
          segments("Format", formats, format, (it) => render(it, 0)),
          h("div", "actions", pager, text && button("Copy value", () => copy(text), { class: "small" })),
        ),
        h(
          "pre",
          { class: `value ${format.toLowerCase()}`, tabindex: 0, role: "region", "aria-label": "Value" },
          format === "JSON" && parts === 1 ? highlight(content) : content,
        ),
      );
    }
    render(chosen, part);
  };
}

/** @param {string | Bytes} source @param {string} format @param {number} part */
function partOf(source, format, part) {
  const [start, end] = [part * PART_BYTES, (part + 1) * PART_BYTES];
  if (typeof source === "string") {
    const boundary = (/** @type {number} */ at) => (/[\udc00-\udfff]/.test(source.charAt(at)) ? at + 1 : at);
    return source.slice(boundary(start), boundary(end));
  }
  const bytes = source.subarray(start, end);
  return format === "Hex" ? hexDump(bytes, start) : escape(toByteString(bytes), "\n\t");
}

/** @param {string} json */
function highlight(json) {
  return json.split(/("[^"\\]*(?:\\.[^"\\]*)*":?|[\w.+-]+)/).map((token, index) => {
    if (index % 2 === 0 || token.endsWith(":")) return token;
    return h("span", token.startsWith('"') ? "string" : "literal", token);
  });
}
