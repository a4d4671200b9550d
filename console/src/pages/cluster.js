// The Cluster page: the verdict, problems, a diagram, charts and the members.

import { cluster, monitor, monitorHealth } from "../api/monitor.js";
import { IS_COMPANION, session } from "../api/session.js";
import { count, duration, latency, number, size } from "../lib/format.js";
import { banner, leaderOf, roleOf, toneOf } from "../lib/health.js";
import { gauge } from "../lib/metrics.js";
import { fill, h, patch } from "../ui/dom.js";
import { offer } from "../ui/last-action.js";
import { badge, button, card, facts, icon, pageHeader, prose, rowButton, table, withCode } from "../ui/widgets.js";
import { addMember, manage } from "./cluster/actions.js";
import { charts } from "./cluster/charts.js";
import { diagram } from "./cluster/diagram.js";
import { topPanel } from "./cluster/top.js";

/** @import {Member} from "../lib/health.js" */

const SIZE_NOTE =
  "The store counts keys, values, history and indexes, after compression. Its file also has free pages.";

/** @param {HTMLElement} root @param {AbortSignal} signal */
export function clusterPage(root, signal) {
  const [summary, problems, body] = [
    h("div", { role: "status", "aria-label": "Health" }, h("p", "verdict", "Contacting the members…")),
    h("div", { hidden: true }),
    h("div", "stack"),
  ];
  fill(
    root,
    pageHeader("Cluster", "HEALTH.md", session.permissions.operate && !IS_COMPANION && button("Add member", addMember)),
    summary,
    problems,
    h("div", "stack", body, session.permissions.admin && topPanel(signal)),
  );
  offer({
    title: "List the members",
    path: session.isKvs ? "members/" : "raft/config",
    words: ["members"],
  });
  monitorHealth(signal, (reason) => {
    const { health } = cluster;
    const [tone, word, explanation] = health ? banner(health) : ["warning", "State unknown", reason];
    patch(
      summary,
      h("p", `verdict ${tone}`, icon(tone), h("span", {}, h("strong", {}, `${word}: `), withCode(explanation ?? ""))),
    );
    const items = (health?.problems ?? []).map(({ severity, detail, remedy }) => {
      const level = toneOf(severity);
      const title = h("strong", {}, h("span", "unseen", `${severity}: `), withCode(detail));
      return h("li", level, icon(level), h("div", {}, title, prose(remedy)));
    });
    problems.hidden = items.length === 0;
    patch(problems, h("ul", { class: "card problems", "aria-label": "Problems" }, items));
    if (!health) body.classList.add("outdated");
  });
  monitor(signal, (error) => {
    body.classList.toggle("outdated", Boolean(error));
    if (error) return;
    patch(
      body,
      h("div", "overview", card("Replication", null, diagram(cluster), totals(), h("small", {}, SIZE_NOTE)), charts()),
      card("Members", null, members()),
    );
  });
}

/** @template T @param {T | undefined} value @param {(value: T) => string} format */
const known = (value, format) => (value === undefined ? "–" : format(value));

function totals() {
  // Each KVS node has its own revisions.
  const source = cluster.isKvs ? cluster.members.find((it) => it.name === cluster.self) : leaderOf(cluster);
  const { status, metrics } = [source, ...cluster.members].find((it) => it?.status) ?? {};
  return facts({
    Keys: known(gauge(metrics, "keys"), number),
    "Store on disk": known(status?.db_bytes_live, size),
    Compression: known(status?.compression?.ratio ?? undefined, (ratio) => `${ratio.toFixed(1)}×`),
    Revision: known(status?.revision, String),
    Term: !cluster.isKvs && known(status?.term, String),
  });
}

function members() {
  /** @type {Record<string, false | ((member: Member) => import("../ui/dom.js").Child)>} */
  const columns = {
    Member: (it) => [h("strong", {}, it.name), h("small", "mono block", it.address)],
    Role: (it) =>
      h(
        "span",
        { title: it.error },
        badge(roleOf(cluster, it), it.error ? "bad" : it === leaderOf(cluster) ? "good" : ""),
      ),
    Lag: (it) => known(it.lag, (lag) => (cluster.isKvs ? duration(lag * 1000) : count(lag, "entry", "entries"))),
    "Clock offset":
      cluster.isKvs &&
      ((it) => known(it.error ? undefined : it.clockOffsetMs, (ms) => `${ms > 0 ? "+" : ""}${number(ms)} ms`)),
    Version: (it) => known(it.status?.version, String),
    "File size": (it) => (it.status?.compacting ? "Compacting…" : known(it.status?.db_bytes, size)),
    "Free disk": (it) => known(gauge(it.metrics, "disk_free_bytes"), size),
    "Fsync p99": (it) => known(it.fsyncSeconds, latency),
    Certificate: (it) =>
      known(gauge(it.metrics, "tls_expires_seconds"), (at) =>
        at ? `${duration(at * 1000 - Date.now())} left` : "No TLS",
      ),
    "": session.permissions.operate && ((it) => rowButton("Manage", it.name, () => manage(it))),
  };
  const shown = Object.entries(columns).filter(([, cell]) => cell);
  return table(
    "Members",
    shown.map(([name]) => name),
    cluster.members.map((member) => shown.map(([, cell]) => cell && cell(member))),
  );
}
