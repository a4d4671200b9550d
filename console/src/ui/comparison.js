// Two versions of a value side by side.

import { areEqual, decode, escape, hexDump, utf8 } from "../lib/bytes.js";
import { align, commonEnds } from "../lib/diff.js";
import { count, size } from "../lib/format.js";
import { formatJson, isJsonDocument } from "../lib/json.js";
import { h } from "./dom.js";
import { button, download, empty } from "./widgets.js";

/** @typedef {{title: string, value: import("../lib/bytes.js").Bytes | undefined}} Side */

const MAX_BYTES = 256 * 1024;
const MAX_ROWS = 500;
const CONTEXT_LINES = 8;

/** @param {[Side, Side]} sides */
export function comparison(...sides) {
  const values = sides.map(({ value }) => value ?? new Uint8Array());
  const downloads = h(
    "div",
    "actions",
    sides.map(
      ({ title, value }) =>
        value && button(`Download: ${title} (${size(value.length)})`, () => download([value], title)),
    ),
  );
  if (values.some((value) => value.length > MAX_BYTES))
    return empty("Too large to compare here", "Download the versions instead.", downloads);
  const [a, b] = textsOf(values).map((text) => (text ? text.split("\n") : []));
  const pairs = align(a, b).map(([i, j]) => [a[i ?? -1], b[j ?? -1]]);
  const differs = pairs.map(([left, right]) => left !== right);
  const isSame = areEqual(values[0], values[1]);
  const rows = [];
  const gap = (/** @type {string} */ text) => h("tr", {}, h("td", { colspan: 2, class: "gap" }, text));
  let [index, skipped] = [0, 0];
  for (; index < pairs.length && rows.length < MAX_ROWS; index++) {
    if (isSame || differs.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).includes(true)) {
      const [left, right] = pairs[index];
      if (skipped) rows.push(gap(count(skipped, "unchanged line")));
      rows.push(h("tr", {}, cell("del", left, right), cell("ins", right, left)));
      skipped = 0;
    } else skipped++;
  }
  if (skipped) rows.push(gap(count(skipped, "unchanged line")));
  if (index < pairs.length) rows.push(gap(`${count(pairs.length - index, "more line")} not shown`));
  if (isSame) rows.push(gap("No difference in content"));
  const head = h(
    "thead",
    {},
    h(
      "tr",
      {},
      sides.map(({ title }) => h("th", { scope: "col" }, title)),
    ),
  );
  return h(
    "div",
    "stack",
    h("table", { class: "diff", "aria-label": "Comparison" }, head, h("tbody", {}, rows)),
    index < pairs.length && downloads,
  );
}

/** Chooses a representation in which every difference is visible. @param {import("../lib/bytes.js").Bytes[]} values */
function textsOf(values) {
  const texts = values.map(decode);
  if (!texts.every((text) => text !== null)) return values.map((value) => hexDump(value));
  const formatted = texts.every((text) => !text || isJsonDocument(text)) ? texts.map(formatJson) : texts;
  return (formatted[0] === formatted[1] ? texts : formatted).map((text) => escape(utf8(text), "\n\t"));
}

/** @param {"del" | "ins"} kind @param {string | undefined} line @param {string | undefined} other */
function cell(kind, line, other) {
  if (line === undefined || line === other) return h("td", line === undefined ? "absent" : "same", line);
  const [words, others] = [line, other ?? ""].map((text) => text.match(/\w+|./gsu) ?? []);
  const [head, tail] = commonEnds(words, others);
  const end = words.length - tail;
  return h(
    "td",
    kind,
    words.slice(0, head).join(""),
    h(kind, {}, words.slice(head, end).join("")),
    words.slice(end).join(""),
  );
}
