// The versions of a key, the difference between two of them, and their restoration.

import { hasCode, read } from "../../api/http.js";
import { getKey, putAction } from "../../api/keys.js";
import { mayWrite } from "../../api/session.js";
import { encode, escape, fromByteString } from "../../lib/bytes.js";
import { operands } from "../../lib/commands.js";
import { dateAndTime, size } from "../../lib/format.js";
import { comparison } from "../../ui/comparison.js";
import { dialog } from "../../ui/dialog.js";
import { fill, h, patch } from "../../ui/dom.js";
import { offer, perform } from "../../ui/last-action.js";
import { badge, button, empty, go, load, rowButton, table, toast } from "../../ui/widgets.js";

/**
 * @import {Bytes} from "../../lib/bytes.js"
 * @typedef {{kind: string, revision: number, version?: number, value?: string, value_base64?: string, time_ms?: number, user?: string}} Item
 * @typedef {{title: string, change: string, revision: number, value: Bytes | undefined}} Version
 */

const PAGE_VERSIONS = 25;

/** @param {import("../keys.js").View} view @param {string} key */
export function historyView({ pane, tree, signal }, key) {
  const [errors, difference, list] = [h("div"), h("div"), h("div", "stack")];
  /** The two versions that are compared. They stay selected across pages. @type {(Version | undefined)[]} */
  let compared = [];

  /** @param {number} [revision] */
  async function showPage(revision) {
    /** @type {{items: Item[], next: number | null, trimmed: boolean}} */
    const { items, next, trimmed } = (
      await read({ path: "kv", query: { key, history: true, revision, limit: PAGE_VERSIONS } }, signal)
    ).json();
    const versions = items.map(toVersion);
    if (!versions.length)
      return fill(list, empty("No history", "This key has not changed within the retained history."));

    /** @param {Version} version @param {number} side */
    const choice = (version, side) => {
      const label = side ? "Right" : "Left";
      return button(label, () => compare(compared.with(side, version)), {
        "aria-label": `${label}: ${version.title}`,
        "aria-pressed": compared[side]?.revision === version.revision,
      });
    };
    /** @param {Version} version @param {number} index */
    const row = (version, index) => {
      const { value, title, change } = version;
      const { time_ms, user } = items[index];
      const action =
        value &&
        (!revision && index === 0
          ? badge("Current", "good")
          : mayWrite(key) && rowButton("Restore", title.toLowerCase(), () => restore(title, value)));
      return [
        `${version.revision}`,
        change,
        time_ms === undefined ? "–" : dateAndTime(time_ms),
        user ?? "–",
        value ? size(value.length) : "–",
        h("div", "segments", choice(version, 0), choice(version, 1)),
        action,
      ];
    };
    /** @param {typeof compared} pair */
    function compare(pair) {
      const none = { title: "No earlier version loaded", value: undefined };
      compared = pair;
      fill(difference, comparison(pair[0] ?? none, pair[1] ?? none));
      patch(
        list,
        table("Versions", ["Revision", "Change", "Time", "User", "Size", "Compare", ""], versions.map(row)),
        h(
          "div",
          "actions",
          revision !== undefined && button("Newest", () => showPage()),
          next
            ? button("Older", () => showPage(next))
            : trimmed && h("small", {}, "Older versions may have been trimmed."),
        ),
      );
    }
    compare(compared.length ? compared : [versions[1], versions[0]]);
  }

  /** @param {string} title @param {Bytes} value */
  async function restore(title, value) {
    const preview = h("div");
    const prepare = async () => {
      const current = await getKey(key);
      fill(
        preview,
        comparison(
          { title: current ? `Current (revision ${current.revision})` : "Deleted", value: current?.value },
          { title, value },
        ),
      );
      return current;
    };
    let base = await prepare();
    const action = () =>
      perform(putAction(key, value, base)).catch(async (error) => {
        if (hasCode(error, "condition_failed", "lease_not_found")) base = await prepare();
        throw error;
      });
    if (
      !(await dialog(
        `Restore ${title.toLowerCase()}`,
        { submit: "Restore", action },
        h("p", {}, "Its value is written as a new version."),
        preview,
      ))
    )
      return;
    toast("Restored");
    tree.add(key);
    go("keys", key);
  }

  offer({
    title: `History of ${escape(key)}`,
    path: "kv",
    query: { key, history: true },
    words: ["history", ...operands(key)],
  });
  fill(pane, errors, difference, list);
  load(errors, signal, showPage);
}

/** @param {Item} item @returns {Version} */
function toVersion({ kind, revision, version, value = "", value_base64 }) {
  const change = { delete: "Deleted", expire: "Expired" }[kind];
  if (change) return { title: `Revision ${revision} (${change.toLowerCase()})`, change, revision, value: undefined };
  const bytes = value_base64 ? fromByteString(atob(value_base64)) : encode(value);
  return { title: `Revision ${revision}`, change: version === 1 ? "Created" : "Updated", revision, value: bytes };
}
