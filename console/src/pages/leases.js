// The Leases page: leases with their keys, and the queues of locks and elections (docs/RECIPES.md).

import { hasCode, read } from "../api/http.js";
import { getKey, idempotencyKey, listKeys } from "../api/keys.js";
import { every, scopes } from "../api/schedule.js";
import { mayWrite, session } from "../api/session.js";
import { bytesField, escape, percentEncode, toByteString } from "../lib/bytes.js";
import { count, duration, number } from "../lib/format.js";
import { dialog } from "../ui/dialog.js";
import { fill, h, patch } from "../ui/dom.js";
import { offer, perform } from "../ui/last-action.js";
import {
  button,
  card,
  empty,
  facts,
  go,
  href,
  keyLink,
  load,
  pageHeader,
  rowButton,
  table,
  toast,
} from "../ui/widgets.js";

/**
 * @import {Entry} from "../api/keys.js"
 * @typedef {{id: string, ttl_ms: number, left_ms: number, keys: number}} Lease
 */

const POLL_MS = 2000;
const PAGE_LEASES = 25;
const MAX_LISTED_KEYS = 4096;
const MAX_QUEUE_KEYS = 500;
const MAX_QUEUE_PREFIXES = 10;
const SHOWN_KEYS = 3;
const SHOWN_VALUE_BYTES = 80;

/** A place in a queue: the name of the lock, and the lease's id. */
const QUEUE_KEY = /^(.*\/)(-?[\da-f]{1,16})$/s;

/** @param {HTMLElement} root @param {AbortSignal} pageSignal */
export function leasesPage(root, pageSignal) {
  const nextScope = scopes(pageSignal);
  return (/** @type {string} */ argument) => {
    const [id, signal, errors, body] = [percentEncode(argument), nextScope(), h("div"), h("div", "stack")];
    fill(
      root,
      pageHeader(
        "Leases and locks",
        "RECIPES.md",
        id && button("All leases", () => go("leases"), { "aria-keyshortcuts": "Escape" }),
      ),
      errors,
      body,
    );
    offer(
      id
        ? { title: `Show lease ${id}`, path: `leases/${id}`, words: ["lease", "show", id] }
        : { title: "List the leases", path: "leases", words: ["lease", "list"] },
    );
    const refresh = id ? async () => patch(body, await leaseCard(id, signal)) : overview(body, signal);
    every(POLL_MS, signal, () => load(errors, signal, refresh));
  };
}

/** Returns the function that refreshes the list. @param {HTMLElement} body @param {AbortSignal} signal */
function overview(body, signal) {
  /** @type {string | undefined} */
  let cursor;
  /** The first keys of each lease, read again only when their number changes. @type {(Lease & {names: string[]})[]} */
  let leases = [];
  const readValues = holderValues(signal);

  /** @param {Lease} lease */
  async function withNames(lease) {
    const known = leases.find((it) => it.id === lease.id && it.keys === lease.keys);
    return {
      ...lease,
      names: lease.keys ? ((known ?? (await getLease(lease.id, SHOWN_KEYS, signal)))?.names ?? []) : [],
    };
  }

  return async function refresh(from = cursor) {
    cursor = from;
    /** @type {{items: Lease[], next: string | null}} */
    const { items, next } = (
      await read({ path: "leases", query: { cursor: from || undefined, limit: PAGE_LEASES } }, signal)
    ).json();
    leases = await Promise.all(items.map(withNames));
    const rows = leases.map((it) => [
      leaseLink(it.id),
      timeLeft(it),
      someOf(it.names.map(keyLink), it.keys),
      revokeButton(it, SHOWN_KEYS),
    ]);
    const pager = [
      from && button("First page", () => refresh(""), { class: "small" }),
      next && button("Next page", () => refresh(next), { class: "small" }),
    ];
    const list = rows.length
      ? table("Leases", ["Lease", "Time left", "Keys", ""], rows)
      : empty("No leases", "Grant one with `conuresh lease grant 30s`.");
    const locks = await locksCard(leases, readValues, signal);
    if (from === cursor) patch(body, locks, card("Leases", pager, list));
  };
}

/** Returns a function that reads the beginnings of values, each again only when it has changed. @param {AbortSignal} signal */
function holderValues(signal) {
  /** @type {Map<string, string>} */
  let known = new Map();
  const idOf = (/** @type {Entry} */ entry) => `${entry.mod_revision} ${entry.key}`;
  /** @param {Entry} entry */
  async function readValue({ key }) {
    const value = (await getKey(key, signal))?.value ?? new Uint8Array();
    return escape(toByteString(value.subarray(0, SHOWN_VALUE_BYTES))) + (value.length > SHOWN_VALUE_BYTES ? "…" : "");
  }
  return async (/** @type {Entry[]} */ holders) => {
    const values = await Promise.all(holders.map((it) => known.get(idOf(it)) ?? readValue(it)));
    known = new Map(holders.map((it, at) => [idOf(it), values[at]]));
    return values;
  };
}

/** @param {(Lease & {names: string[]})[]} leases @param {ReturnType<typeof holderValues>} readValues @param {AbortSignal} signal */
async function locksCard(leases, readValues, signal) {
  // The locks of etcd's clients may have any name, so they are found through their leases.
  const others = leases
    .flatMap(({ id, names }) => names.flatMap((key) => queueOf(key, id) ?? []))
    .filter((it) => !/^(lock|election)\//.test(it));
  const prefixes = [...new Set(["lock/", "election/", ...others])];
  /** @type {Map<string, Entry[]>} */
  const queues = new Map();
  let isPartial = prefixes.length > MAX_QUEUE_PREFIXES;
  for (const prefix of prefixes.slice(0, MAX_QUEUE_PREFIXES)) {
    /** @type {Entry[]} */
    const entries = [];
    let start = prefix;
    while (start && entries.length < MAX_QUEUE_KEYS) {
      const page = await listKeys({ prefix, start, limit: MAX_QUEUE_KEYS }, signal);
      entries.push(...page.entries);
      start = page.next ?? "";
    }
    isPartial ||= start !== "";
    for (const entry of entries) {
      const name = entry.lease && queueOf(entry.key, entry.lease);
      // The holder of a queue that was read only in part is unknown.
      if (name && !start.startsWith(name))
        queues.set(name, [...(queues.get(name) ?? []).filter((it) => it.key !== entry.key), entry]);
    }
  }
  for (const queue of queues.values()) queue.sort((a, b) => Number(a.create_revision) - Number(b.create_revision));
  const values = await readValues([...queues.values()].map(([holder]) => holder));
  const rows = [...queues].map(([name, [holder, ...waiters]], at) => {
    const link = h("a", { class: "mono", href: href("folder", name) }, escape(name.slice(0, -1)));
    return [
      link,
      values[at] ? h("span", "mono", values[at]) : h("small", {}, "No value"),
      leaseLink(holder.lease),
      `${holder.create_revision}`,
      someOf(
        waiters.slice(0, SHOWN_KEYS).map((it) => leaseLink(it.lease)),
        waiters.length,
      ),
    ];
  });
  const list = rows.length
    ? table("Locks", ["Name", "Holder", "Lease", "Fencing token", "Waiters"], rows)
    : !isPartial && empty("No locks are held", "Try `conuresh lock deploy sleep 60`.");
  return card(
    "Locks and elections",
    isPartial && h("small", {}, "Too many to list; the Keys page has the rest."),
    list,
  );
}

/** Returns the prefix of the queue in which a key is a place. @param {string} key @param {string} lease */
function queueOf(key, lease) {
  const [, name, id] = key.match(QUEUE_KEY) ?? [];
  return name && (/^(lock|election)\//.test(name) || id.padStart(16, "0") === lease) ? name : undefined;
}

/** @param {string} id @param {AbortSignal} signal */
async function leaseCard(id, signal) {
  const lease = await getLease(id, MAX_LISTED_KEYS, signal);
  if (!lease) return card(`Lease ${id}`, null, empty("This lease does not exist", "It has expired or was revoked."));
  const summary = facts({ "Time left": timeLeft(lease), Keys: number(lease.keys) });
  return card(
    `Lease ${id}`,
    revokeButton(lease, MAX_LISTED_KEYS),
    summary,
    lease.keys > 0 && someOf(lease.names.map(keyLink), lease.keys),
  );
}

/** @param {string} id @param {number} limit @param {AbortSignal} [signal] */
async function getLease(id, limit, signal) {
  try {
    /** @type {Lease & {items: {}[]}} */
    const lease = (await read({ path: `leases/${id}`, query: { limit } }, signal)).json();
    return { ...lease, names: lease.items.map((item) => bytesField(item, "key")) };
  } catch (error) {
    if (hasCode(error, "lease_not_found", "forbidden")) return null;
    throw error;
  }
}

/** @param {Lease & {names: string[]}} lease @param {number} limit the number of keys that were requested */
function revokeButton({ id, keys, names }, limit) {
  const mayRevoke = session.writable.length > 0 && names.length >= Math.min(keys, limit) && names.every(mayWrite);
  return (mayRevoke || session.permissions.admin) && rowButton("Revoke", id, () => revoke(id));
}

/** @param {string} id */
async function revoke(id) {
  const keys = (await getLease(id, 1))?.keys;
  const call = {
    title: `Revoke lease ${id}`,
    method: "DELETE",
    path: `leases/${id}`,
    headers: idempotencyKey(),
    words: ["lease", "revoke", id],
  };
  const consequence = keys
    ? `This deletes ${count(keys, "key")}. Its locks pass on, even if their holder is still running.`
    : "It has no keys.";
  const options = {
    submit: "Revoke",
    isDangerous: true,
    confirmation: keys ? id : undefined,
    action: () => perform(call),
  };
  if (!(await dialog(call.title, options, h("p", {}, consequence)))) return;
  toast("Revoked");
  go("leases");
}

/** @param {string} [id] */
const leaseLink = (id) => h("a", { class: "mono", href: href("leases", id) }, id);

/** @param {Lease} lease */
const timeLeft = ({ left_ms, ttl_ms }) => [
  h("progress", { value: left_ms, max: ttl_ms, "aria-hidden": true }),
  `${duration(left_ms)} of ${duration(ttl_ms)}`,
];

/** @param {HTMLElement[]} links @param {number} total */
function someOf(links, total) {
  const rest = total > links.length && h("small", {}, `${number(total - links.length)} not shown`);
  return total ? h("div", "lines", links, rest) : "None";
}
