// The building blocks of all pages.

import { isRetryable, messageOf } from "../api/http.js";
import { sleep } from "../api/schedule.js";
import { escape, percentEncode } from "../lib/bytes.js";
import { byId, fill, h, svg } from "./dom.js";

/** @import {Attributes, Child} from "./dom.js" */

const TOAST_MS = 4000;
const TOAST_WITH_ACTION_MS = 60_000;
const RETRY_MS = 1500;
let lastId = 0;

/** @param {string} view @param {string} argument a byte string */
export const href = (view, argument = "") => (argument ? `#/${view}/${percentEncode(argument)}` : `#/${view}`);

/** Opens a view, or loads it again if it is open. @param {string} view @param {string} [argument] */
export function go(view, argument) {
  if (location.hash === href(view, argument)) dispatchEvent(new Event("hashchange"));
  else location.hash = href(view, argument);
}

/** @param {string} name a symbol in index.html */
export const icon = (name) => svg("svg", { class: "icon", "aria-hidden": true }, svg("use", { href: `#i-${name}` }));

/** Creates a button that reports the failure of its handler. @param {Child} label @param {() => unknown} handler @param {Attributes} attributes */
export function button(label, handler, attributes = {}) {
  const onclick = async () => {
    try {
      await handler();
    } catch (error) {
      toast(withCode(messageOf(error)));
    }
  };
  return h("button", { type: "button", onclick, ...attributes }, label);
}

/** Creates a button in a table row, named after the row. @param {string} label @param {string} subject @param {() => unknown} handler */
export const rowButton = (label, subject, handler) =>
  button(label, handler, { class: "small", "aria-label": `${label} ${subject}` });

/** @param {Attributes} attributes */
export const input = (attributes = {}) =>
  h("input", { autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });

/** @param {string} label @param {HTMLElement} control @param {string} [hint] */
export function field(label, control, hint) {
  const id = (control.id = `field-${++lastId}`);
  if (hint) control.setAttribute("aria-describedby", `${id}-hint`);
  return h("div", "field", h("label", { for: id }, label), control, hint && h("small", { id: `${id}-hint` }, hint));
}

/** @param {string} label @param {boolean} checked @param {string} [hint] */
export function checkbox(label, checked, hint) {
  const box = h("input", { type: "checkbox", checked });
  return { label, box, element: h("label", "check", box, label, hint && h("small", {}, ` ${hint}`)) };
}

/** @template {string} T @param {string} label @param {T[]} choices @param {T} current @param {(choice: T) => void} choose */
export function segments(label, choices, current, choose) {
  const buttons = choices.map((it) => button(it, () => choose(it), { "aria-pressed": it === current }));
  return h("div", { class: "segments", role: "group", "aria-label": label }, buttons);
}

/** Opens in a tab of its own, so that unsaved edits stay. @param {string} page */
const manualLink = (page) => h("a", { class: "manual", href: `manual/${page}`, target: "_blank" }, "Manual");

/** @param {string} title @param {string} manual a file in docs/, with an optional anchor @param {Child[]} actions */
export const pageHeader = (title, manual, ...actions) =>
  h("div", "heading", h("h1", {}, title), h("div", "actions", ...actions, manualLink(manual)));

/** @param {string} title @param {Child} actions @param {Child[]} content */
export const card = (title, actions, ...content) =>
  h("section", "card", h("div", "heading", h("h2", {}, title), h("div", "actions", actions)), ...content);

/** @param {string} text @param {string} tone */
export const badge = (text, tone = "") => h("span", `badge ${tone}`, text);

/** @param {string} tone @param {Child[]} content */
export const notice = (tone, ...content) => h("div", { class: `notice ${tone}`, role: "alert" }, ...content);

/** @param {unknown} error */
export const failure = (error) => notice("bad", withCode(messageOf(error)));

/** Renders a message in which pairs of backticks enclose code. It is not for keys or values. @param {string} text */
export const withCode = (text) =>
  text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h("code", {}, part) : part));

/** @param {string} text */
export const prose = (text) => h("p", {}, withCode(text));

/** @param {string} title @param {string} advice @param {Child} [action] */
export const empty = (title, advice, action) => h("div", "empty", h("strong", {}, title), prose(advice), action);

/** @param {string} key */
export const keyLink = (key) => h("a", { class: "mono", href: href("keys", key) }, escape(key));

/** @param {Record<string, Child>} entries */
export function facts(entries) {
  const items = Object.entries(entries).map(
    ([name, value]) => value && h("div", {}, h("dt", {}, name), h("dd", {}, value)),
  );
  return h("dl", "facts", items);
}

/** Creates a table whose rows become stacked blocks on a narrow screen. @param {string} label @param {string[]} columns @param {Child[][]} rows */
export function table(label, columns, rows) {
  const head = columns.map((name) => h("th", { scope: "col" }, name || h("span", "unseen", "Actions")));
  const body = rows.map((cells) =>
    h(
      "tr",
      {},
      cells.map((cell, at) => h("td", { "data-label": columns[at] }, h("div", columns[at] ? {} : "actions", cell))),
    ),
  );
  return h("table", { class: "data", "aria-label": label }, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body));
}

/** @param {Child} text @param {HTMLElement} [action] */
export function toast(text, action) {
  const message = h("p", {}, text, action);
  fill(byId("toast"), message);
  setTimeout(() => message.remove(), action ? TOAST_WITH_ACTION_MS : TOAST_MS);
}

/** Runs `work` until it succeeds or fails permanently, and shows its errors in `slot`. @param {Element} slot @param {AbortSignal} signal @param {() => Promise<unknown>} work */
export async function load(slot, signal, work) {
  let shown;
  while (!signal.aborted) {
    try {
      await work();
      return shown?.remove();
    } catch (error) {
      if (signal.aborted) return;
      const message = failure(error);
      if (shown?.textContent !== message.textContent) fill(slot, (shown = message));
      if (!isRetryable(error)) return;
      await sleep(RETRY_MS);
    }
  }
}

/** @param {BlobPart[]} parts @param {string} name */
export function download(parts, name) {
  const url = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}
