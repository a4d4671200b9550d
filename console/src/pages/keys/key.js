// One key: its current value, kept up to date by a watch, and the actions on it.

import { deleteAction, getKey, listKeys, putAction } from "../../api/keys.js";
import { every } from "../../api/schedule.js";
import { mayWrite, session } from "../../api/session.js";
import { watch } from "../../api/watch.js";
import { escape } from "../../lib/bytes.js";
import { operands } from "../../lib/commands.js";
import { dateAndTime, duration, size, time } from "../../lib/format.js";
import { dialog } from "../../ui/dialog.js";
import { fill, h, patch } from "../../ui/dom.js";
import { offer, perform } from "../../ui/last-action.js";
import { valueViewer } from "../../ui/value.js";
import { button, download, empty, facts, failure, field, go, href, input, load, notice } from "../../ui/widgets.js";
import { offerUndo, revisionBefore } from "../backup/undo.js";
import { copyKey } from "./copy.js";
import { drafts, editor } from "./editor.js";

/**
 * @import {Entry, Stored} from "../../api/keys.js"
 * @import {View} from "../keys.js"
 */

/** A key that changes more often is read only at this interval. */
const REFRESH_MS = 250;

/** @param {View} view @param {string} key */
export function keyView(view, key) {
  const { pane, signal } = view;
  const [errors, news, summary, value] = [h("div"), h("div"), h("div"), h("div", "stack")];
  const [body, showValue] = [h("div", "stack", summary, value), valueViewer(value)];
  /** @type {Stored | null | undefined} */
  let stored;
  /** @type {Entry | undefined} */
  let entry;
  /** @type {((current: Stored | null) => void) | undefined} */
  let notifyEditor;
  let isOutdated = true;

  function edit() {
    fill(news);
    notifyEditor = editor({ ...view, pane: body }, key, stored ?? null);
  }

  async function refresh() {
    isOutdated = false;
    const [current, { entries }] = await Promise.all([
      getKey(key, signal),
      listKeys({ prefix: key, limit: 1 }, signal),
    ]);
    const hasChanged = stored !== undefined && stored?.revision !== current?.revision;
    if (hasChanged && !notifyEditor)
      patch(news, notice("info", `This key was ${current ? "changed" : "deleted"} at ${time(Date.now())}.`));
    if (!current) fill(value);
    else if (current.revision !== stored?.revision) showValue(current.value);
    [stored, entry] = [current, entries.find((it) => it.key === key)];
    notifyEditor?.(current);
  }

  offer({ title: `Read ${escape(key)}`, path: "kv", query: { key }, words: ["get", ...operands(key)] });
  fill(pane, errors, news, body);
  if (drafts.has(key)) edit();
  // Reading again whenever the watch starts leaves no gap between the two.
  const invalidate = () => (isOutdated = true);
  watch({ key }, signal, {
    onChange: invalidate,
    onGap: invalidate,
    onState: (isLive) => isLive && invalidate(),
    onError: (error) => fill(errors, failure(error)),
  });
  every(REFRESH_MS, signal, async () => {
    if (isOutdated) await load(errors, signal, refresh);
    if (stored) patch(summary, h("div", "heading", describe(stored, entry), actions(view, key, stored, edit)));
    if (stored === null)
      patch(
        summary,
        empty(
          "This key does not exist",
          "If it was deleted recently, restore it from its history.",
          mayWrite(key) && button("Create it", edit),
        ),
      );
  });
}

/** @param {Stored} stored @param {Entry | undefined} entry */
function describe({ value, revision, lease, expiresAt }, entry) {
  return facts({
    "Value size": size(value.length),
    Revision: `${revision}`,
    "Created in": entry && `${entry.create_revision}`,
    Version: entry && `${entry.version}`,
    Written: entry?.time_ms !== undefined && dateAndTime(entry.time_ms),
    By: entry?.user,
    Lease: lease && h("a", { class: "mono", href: href("leases", lease) }, lease),
    Expires: !lease && (expiresAt ? `in ${duration(expiresAt - Date.now())}` : "Never"),
  });
}

/** @param {View} view @param {string} key @param {Stored} stored @param {() => void} edit */
function actions({ tree }, key, stored, edit) {
  async function setTtl() {
    const ttl = input({ required: true, pattern: ".*\\S.*" });
    const action = () => perform(putAction(key, stored.value, stored, ttl.value.trim()));
    const content = [
      field("TTL", ttl, "For example 30s, 10m or 7d, or never."),
      stored.lease && h("p", {}, "This detaches the key from its lease."),
    ];
    if (await dialog("Set TTL", { submit: "Set TTL", action }, content)) go("keys", key);
  }

  async function remove() {
    const call = deleteAction(key, stored);
    const text = h("p", {}, "You can restore ", h("code", {}, escape(key)), " until its history is trimmed.");
    const action = async () =>
      offerUndo("Deleted", { prefix: key, isOneKey: true, revision: revisionBefore(await perform(call)) }, tree);
    if (!(await dialog("Delete key", { submit: "Delete", isDangerous: true, action }, text))) return;
    tree.remove(key, false);
    go("keys", key);
  }

  return h(
    "div",
    "actions",
    mayWrite(key) && [
      button("Edit", edit, { class: "small", "aria-keyshortcuts": "e" }),
      button("Set TTL", setTtl, { class: "small" }),
      !session.isKvs && button("Rename", () => copyKey("Rename", tree, key, stored), { class: "small" }),
    ],
    !session.isKvs &&
      session.writable.length > 0 &&
      button("Copy to…", () => copyKey("Copy", tree, key, stored), { class: "small" }),
    button("Download", () => download([stored.value], escape(key.slice(tree.parentOf(key).length)) || "value"), {
      class: "small",
    }),
    mayWrite(key) && button("Delete", remove, { class: "small risky" }),
  );
}
