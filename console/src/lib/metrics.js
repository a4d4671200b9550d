// OpenMetrics text, and the counters and histograms that the Cluster page derives from it.

/**
 * @typedef {Map<string, {labels: Record<string, string>, value: number}[]>} Metrics
 * @typedef {Map<number, number>} Histogram cumulative counts by upper bound, in ascending order
 */

/** Returns the series by name, without the prefix `conuredb_`. @param {string} text */
export function parseMetrics(text) {
  /** @type {Metrics} */
  const metrics = new Map();
  for (const [, name, labels = "", value] of text.matchAll(/^(?:conuredb_)?(\w+)(?:\{(.*)\})? (\S+)$/gm)) {
    const pairs = [...labels.matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/g)].map((match) => match.slice(1));
    if (!metrics.has(name)) metrics.set(name, []);
    metrics.get(name)?.push({ labels: Object.fromEntries(pairs), value: Number(value) });
  }
  return metrics;
}

/** @param {Metrics | undefined} metrics @param {string} name @param {string} [peer] */
export const gauge = (metrics, name, peer) => metrics?.get(name)?.find((it) => it.labels.peer === peer)?.value;

/** Counts the key requests of all protocols that were served. @param {Metrics} metrics */
export function requestCounts(metrics) {
  const counts = { reads: 0, writes: 0 };
  for (const { labels, value } of metrics.get("http_requests_total") ?? []) {
    if (!/^(kv|txn|bare)$|\.KV\//.test(labels.route) || /^5\d\d$/.test(labels.status)) continue;
    counts[/GET|HEAD/.test(labels.method) || labels.route.includes("KV/Range") ? "reads" : "writes"] += value;
  }
  return counts;
}

/** @param {Metrics} metrics @param {string} name @returns {Histogram} */
export function histogram(metrics, name) {
  const buckets = metrics.get(`${name}_duration_seconds_bucket`) ?? [];
  return new Map(buckets.map(({ labels, value }) => [Number(labels.le.replace("Inf", "Infinity")), value]));
}

/**
 * Interpolates a quantile of the observations since `before`. Returns undefined if there were none.
 * @param {number} fraction @param {Histogram} now @param {Histogram} [before]
 */
export function quantile(fraction, now, before) {
  const since = (/** @type {number} */ bound) => (now.get(bound) ?? 0) - (before?.get(bound) ?? 0);
  const rank = fraction * since(Infinity);
  if (rank <= 0) return undefined;
  let lower = 0;
  for (const upper of now.keys()) {
    if (upper === Infinity) break;
    if (since(upper) >= rank) return lower + ((upper - lower) * (rank - since(lower))) / (since(upper) - since(lower));
    lower = upper;
  }
  return lower;
}
