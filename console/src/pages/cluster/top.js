// The panel that ranks users, clients, prefixes or keys by their load.

import { messageOf, requestJson } from "../../api/http.js";
import { every, scopes } from "../../api/schedule.js";
import { approximate, latency, size } from "../../lib/format.js";
import { fill, h, patch } from "../../ui/dom.js";
import { card, segments, table, withCode } from "../../ui/widgets.js";

/**
 * @typedef {{name: string, requests: number, bytes: number, time_us: number}} Entry
 * @typedef {{duration_ms: number, entries: Entry[], missing: {id: string, reason: string}[]}} Top
 */

const MAX_ROWS = 10;
const PAUSE_MS = 1000;

/** @type {Record<string, "time_us" | "requests" | "bytes">} */
const MEASURES = { Time: "time_us", Requests: "requests", Bytes: "bytes" };

/** @param {AbortSignal} signal */
export function topPanel(signal) {
  const [controls, body] = [h("div", "actions"), h("div", {})];
  const nextScope = scopes(signal);
  let [by, measure] = ["Off", "Time"];
  /** @type {Top | undefined} */
  let top;

  function render() {
    patch(
      controls,
      by !== "Off" && segments("Sort by", Object.keys(MEASURES), measure, sortBy),
      segments("Rank by", ["Off", "User", "Client", "Prefix", "Key"], by, rankBy),
    );
    const advice = by === "Off" ? "Choose what to rank. The members count their requests meanwhile." : "Sampling…";
    patch(body, ...(top ? ranking(top, by, MEASURES[measure]) : [h("small", {}, advice)]));
  }

  /** @param {string} choice */
  function sortBy(choice) {
    measure = choice;
    render();
  }

  /** @param {string} choice */
  function rankBy(choice) {
    [by, top] = [choice, undefined];
    const scope = nextScope();
    render();
    if (by === "Off") return;
    every(PAUSE_MS, scope, async () => {
      try {
        top = await requestJson({ path: "cluster/top", query: { by: by.toLowerCase() } }, scope);
        render();
      } catch (error) {
        if (!scope.aborted) fill(body, h("p", "notice bad", withCode(messageOf(error))));
      }
    });
  }

  render();
  return card("Load", controls, body);
}

/** @param {Top} top @param {string} by @param {"time_us" | "requests" | "bytes"} field */
function ranking({ duration_ms, entries, missing }, by, field) {
  const rate = (/** @type {number} */ total) => (1000 * total) / duration_ms;
  const rows = entries
    .toSorted((a, b) => b[field] - a[field])
    .slice(0, MAX_ROWS)
    .map((it) => [
      h("span", "mono", it.name),
      approximate(rate(it.requests)),
      size(Math.round(rate(it.bytes))),
      latency(rate(it.time_us) / 1e6),
    ]);
  return [
    rows.length ? table("Load", [by, "Requests/s", "Bytes/s", "Time/s"], rows) : h("small", {}, "No requests."),
    ...missing.map(({ id, reason }) => h("p", "notice warning", `${id} is not included: ${reason}`)),
  ];
}
