// Charts of the samples that this tab has collected.

import { WINDOW_MS, cluster } from "../../api/monitor.js";
import { approximate, duration, latency, number, time } from "../../lib/format.js";
import { h, svg } from "../../ui/dom.js";

const [WIDTH, HEIGHT, MIN_WINDOW_MS] = [300, 60, 60_000];

export function charts() {
  const rate = (/** @type {number} */ value) => `${approximate(Math.round(10 * value) / 10)}/s`;
  return h(
    "div",
    "charts",
    chart("Writes", "writes", rate),
    chart("Reads", "reads", rate),
    chart("Commit latency p99", "commit", latency),
    !cluster.isKvs && chart("Leader changes", "leaderChanges", number, cluster.leaderChanges.length),
  );
}

/**
 * @param {string} title @param {"writes" | "reads" | "commit" | "leaderChanges"} series
 * @param {(value: number) => string} format
 */
function chart(title, series, format, headline = cluster.points.at(-1)?.[series]) {
  const { points } = cluster;
  const end = points.at(-1)?.at ?? 0;
  const span = Math.min(WINDOW_MS, Math.max(MIN_WINDOW_MS, end - (points[0]?.from ?? 0)));
  const peak = Math.max(0, ...points.map((it) => it[series] ?? 0));
  const x = (/** @type {number} */ at) => Math.max(0, WIDTH * (1 - (end - at) / span));
  // Each bar is the average over its interval, which is long if the tab was hidden.
  const bars = points.map(({ from, at, [series]: value }) => {
    if (!value) return null;
    const [height, width] = [Math.max(1, (HEIGHT * value) / peak), x(at) - x(from)];
    return svg(
      "rect",
      { x: x(from), y: HEIGHT - height, width: width - Math.min(2, width / 4), height },
      svg("title", {}, `${time(at)}: ${format(value)}`),
    );
  });
  const attributes = {
    viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
    preserveAspectRatio: "none",
    role: "img",
    "aria-label": `${title}: at most ${format(peak)}`,
  };
  return h(
    "section",
    "card chart",
    h("h2", {}, title),
    h(
      "div",
      "heading",
      h("strong", {}, headline === undefined ? "–" : format(headline)),
      peak > 0 && h("small", {}, `peak ${format(peak)}`),
    ),
    svg("svg", attributes, bars),
    h("div", "heading", h("small", {}, `${duration(span)} ago`), h("small", {}, "now")),
  );
}
