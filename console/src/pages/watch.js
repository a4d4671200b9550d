// The Watch page: the latest changes under a prefix.

import { every, scopes } from "../api/schedule.js";
import { session } from "../api/session.js";
import { watch } from "../api/watch.js";
import { encode, escape, toByteString, unescape, utf8 } from "../lib/bytes.js";
import { count, number, time } from "../lib/format.js";
import { fill, h, patch } from "../ui/dom.js";
import { offer } from "../ui/last-action.js";
import { badge, button, empty, failure, go, input, keyLink, notice, pageHeader } from "../ui/widgets.js";
import { onViewChange, visibleRows } from "../ui/window.js";

/** @typedef {{at: number, user: string, kind: string, key: string, revision: number, preview: string}} Line */

const MAX_LINES = 1000;
const PREVIEW_LENGTH = 200;
const RENDER_INTERVAL_MS = 200;

/** @param {HTMLElement} root @param {AbortSignal} signal */
export function watchPage(root, signal) {
  const prefix = input({ class: "mono", placeholder: "Prefix", "aria-label": "Prefix" });
  const filter = input({
    type: "search",
    placeholder: "Filter",
    "aria-label": "Filter",
    "aria-keyshortcuts": "/",
    oninput: render,
  });
  const [controls, messages, hint, rows] = [h("div", "actions"), h("div"), h("div"), h("tbody")];
  const head = h(
    "thead",
    {},
    h(
      "tr",
      {},
      ["Time", "Revision", "Event", "Key", "Value", "User"].map((it) => h("th", { scope: "col" }, it)),
    ),
  );
  const content = h("div", {}, h("table", { "aria-label": "Changes" }, head, rows));
  const scroller = h(
    "div",
    { class: "events", tabindex: 0, role: "region", "aria-label": "Changes, newest first" },
    content,
    hint,
  );
  const form = h("form", "toolbar", prefix, h("button", {}, "Watch"), filter);
  /** @type {Line[]} */
  let lines = [];
  /** The lines that are shown during a pause, while the watch continues. @type {Line[] | null} */
  let paused = null;
  let [total, renderedTotal, state] = [0, 0, ""];

  function render() {
    const text = filter.value.toLowerCase();
    const matches = (/** @type {Line} */ it) =>
      `${it.kind} ${escape(it.key)} ${escape(it.preview)} ${it.user}`.toLowerCase().includes(text);
    const shown = (paused ?? lines).filter((it) => !text || matches(it)).reverse();
    patch(rows, shown.slice(...visibleRows(scroller, content, shown.length)).map(row));
    const [title, advice] = text
      ? ["No change matches", "The filter searches events, users, keys and the start of values."]
      : ["Waiting for changes", "Write a key under this prefix, and it appears here."];
    patch(hint, !shown.length && empty(title, advice));
    patch(
      controls,
      h("small", {}, count(total, "change") + (total > MAX_LINES ? `, last ${number(MAX_LINES)} kept` : "")),
      paused ? badge("Paused") : badge(state, state === "Live" ? "good" : "warning"),
      button(paused ? "Resume" : "Pause", togglePause),
      button("Clear", clear),
    );
    renderedTotal = total;
  }

  function togglePause() {
    paused = paused ? null : [...lines];
    render();
  }

  function clear() {
    [lines, paused, total] = [[], null, 0];
    render();
  }

  /** @param {string} name */
  function setState(name) {
    state = name;
    render();
  }

  form.onsubmit = (event) => {
    event.preventDefault();
    go("watch", unescape(prefix.value));
  };
  fill(root, pageHeader("Watch", "API.md#watches", controls), messages, h("div", "card browser", form, scroller));
  onViewChange(scroller, signal, render);
  every(RENDER_INTERVAL_MS, signal, () => total !== renderedTotal && render());
  const nextScope = scopes(signal);

  return (/** @type {string} */ argument) => {
    const query = { prefix: argument || utf8(session.permissions.read[0] ?? "") };
    [prefix.value, state] = [escape(query.prefix), "Connecting"];
    fill(messages);
    clear();
    offer({
      title: `Watch ${prefix.value || "all keys"}`,
      path: "watch",
      query,
      words: ["watch", "--prefix", query.prefix],
    });
    watch(query, nextScope(), {
      onChange(change) {
        if (lines.push(toLine(change)) > MAX_LINES) lines.shift();
        total++;
      },
      onState: (isLive) => setState(isLive ? "Live" : "Reconnecting"),
      onGap: () =>
        fill(
          messages,
          notice("warning", `Changes before ${time(Date.now())} may be missing: the history no longer has them.`),
        ),
      onError(error) {
        fill(messages, failure(error));
        setState("Stopped");
      },
    });
  };
}

/** @param {import("../api/watch.js").Change} change @returns {Line} */
function toLine({ kind, key, mod_revision, value = "", value_base64, time_ms = Date.now(), user = "" }) {
  // Both branches copy. A slice alone would keep the whole value in memory.
  const preview = value_base64
    ? atob(value_base64.slice(0, PREVIEW_LENGTH))
    : toByteString(encode(value.slice(0, PREVIEW_LENGTH)));
  return { at: time_ms, user, kind, key, revision: mod_revision, preview };
}

/** @param {Line} line */
function row({ at, user, kind, key, revision, preview }) {
  const cells = [
    time(at),
    `${revision}`,
    badge(kind, { put: "good", delete: "bad" }[kind] ?? "warning"),
    keyLink(key),
    h("span", "mono", escape(preview, "\r\n\t")),
    user,
  ];
  return h(
    "tr",
    {},
    cells.map((cell) => h("td", "clip", cell)),
  );
}
