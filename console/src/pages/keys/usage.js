// The bar chart of the largest folders.

import { escape } from "../../lib/bytes.js";
import { number, size } from "../../lib/format.js";
import { h } from "../../ui/dom.js";
import { href, prose, table } from "../../ui/widgets.js";

const MAX_FOLDERS = 20;

/** @param {string} prefix @param {import("../../api/keys.js").Usage} usage */
export function usageChart(prefix, usage) {
  const largest = [...usage.folders].sort(([, a], [, b]) => b.bytes - a.bytes).slice(0, MAX_FOLDERS);
  const other = { count: usage.count, bytes: usage.bytes };
  /** @param {string} name @param {import("../../api/keys.js").Totals} totals @param {string} [folder] */
  const row = (name, { count, bytes }, folder) => [
    folder ? h("a", { class: "mono", href: href("folder", folder) }, name) : name,
    h("progress", { value: bytes, max: usage.bytes, "aria-label": `Share of ${name}` }),
    size(bytes),
    number(count),
  ];
  const rows = largest.map(([folder, totals]) => {
    other.count -= totals.count;
    other.bytes -= totals.bytes;
    return row(escape(folder.slice(prefix.length)), totals, folder);
  });
  if (other.count > 0) rows.push(row("Other keys", other));
  return h(
    "div",
    "usage",
    table("Largest folders", ["Folder", "Share", "Size", "Keys"], rows),
    usage.isPartial && prose("Only the first folders were compared. `conuresh du` compares all."),
  );
}
