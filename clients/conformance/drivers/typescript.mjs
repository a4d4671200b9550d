// ../driver.py describes the protocol.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { Client, ConureError, OutOfBounds, txn } from "conuredb";
import { startNode } from "conuredb/testing";

let config, db, items, held, mirror, first, totals, node;

const base64 = (bytes) => Buffer.from(bytes).toString("base64");

function encode(_, it) {
  if (typeof it === "bigint") return `${it}`;
  return it?.key instanceof Uint8Array ? { kind: "put", ...it, key: base64(it.key), value: base64(it.value) } : it;
}

const lost = (lease) => lease.held && new Promise((resolve) => (lease.signal.onabort = () => resolve()));

async function connect({ servers, cert, cert_key, ...options }) {
  if (!cert) return new Client(servers, options);
  const { Agent, fetch } = await import("undici");
  const dispatcher = new Agent({ connect: { cert: readFileSync(cert), key: readFileSync(cert_key) } });
  return new Client(servers, { ...options, fetch: (url, init) => fetch(url, { ...init, dispatcher }) });
}

const crossed = (error) =>
  error instanceof OutOfBounds ? `${error.keyText} is ${error.current}` : Promise.reject(error);

async function audit() {
  for await (const snapshot of mirror.changes())
    totals.add([...snapshot].reduce((sum, it) => sum + Number(it.text), 0));
}

const operations = {
  get: ({ key, revision, stale }) => db.get(key, { revision, stale }),
  get_many: ({ value, revision, stale }) =>
    db.getMany(
      value
        .toString("latin1")
        .split(",")
        .filter(Boolean)
        .map((it) => Buffer.from(it, "latin1")),
      { revision, stale },
    ),
  page: ({ key, limit, token, reverse, revision }) =>
    db.page({ prefix: key, limit, token, reverse, revision }).then((page) => [page.items, page.next]),
  put: ({ key, value, ttl, lease, revision, absent, keep }) =>
    db.put(key, value, { ttl, lease, ifRevision: revision, ifAbsent: absent, keepTtl: keep }),
  delete: ({ key, revision }) => db.delete(key, { ifRevision: revision }),
  delete_prefix: ({ key }) => db.deletePrefix(key),
  delete_batches: ({ key, count }) => db.deletePrefix(key, { batchSize: count }),
  count: ({ key, revision }) => db.count(key, { revision }),
  usage: ({ key, revision }) => db.usage(key, { revision }).then((it) => [it.count, it.bytes]),
  async folders({ key, revision }) {
    const found = [];
    for await (const it of db.folders(key, { delimiter: ":", revision }))
      found.push([base64(it.prefix), it.count, it.bytes]);
    return found;
  },
  append: ({ key, value, ttl, existing }) =>
    db[existing ? "updateExisting" : "update"](key, (old) => (old?.text ?? "") + value, { ttl }),
  store_version: ({ key }) => db.update(key, (old) => `${old.version}`),
  async start_node() {
    node = await startNode("--node-id=temporary");
    db = node.client;
    return [node.url, node.etcdUrl];
  },
  stop_node: () => node.close(),
  increment: ({ key, count }) =>
    Promise.all(Array.from({ length: count }, () => db.update(key, (old) => `${(old?.json() ?? 0) + 1}`))),
  async txn({ key, value, revision, keep }) {
    const then = [
      txn.put(key, value, { keepTtl: keep }),
      txn.deletePrefix(Buffer.concat([key, Buffer.from("/")])),
      txn.scan(key),
    ];
    const { succeeded, results } = await db.txn(
      [revision === undefined ? held.guard : txn.revision(key, "=", revision)],
      then,
      [txn.get(key)],
    );
    return [succeeded, results.at(-1).items];
  },
  add: ({ key, value, ttl }) => db.add(key, BigInt(value), { min: 0, ttl }).catch(crossed),
  order: ({ key, value, to }) =>
    db
      .txn(
        [],
        [key, to].map((it) => txn.add(it, BigInt(value), { min: 0 })),
      )
      .then((done) => done.results.map((it) => it.value), crossed),
  buy: ({ key, count }) =>
    Promise.all(
      Array.from({ length: count }, () =>
        db.add(key, -1, { min: 0 }).then(Number, async (error) => void (await crossed(error))),
      ),
    ),
  touch: ({ key, ttl }) => db.touch(key, ttl),
  copy: ({ key, to, overwrite, revision }) => db.copy(key, to, { overwrite, ifRevision: revision }),
  rename: ({ key, to, overwrite, revision }) => db.rename(key, to, { overwrite, ifRevision: revision }),
  async mirror({ key, count }) {
    mirror = await db.mirror(key, { maxBytes: count });
    [first, totals] = [mirror.snapshot(), new Set()];
    audit().catch(() => {});
  },
  async mirrored({ revision = 0n }) {
    await mirror.waitFor(revision);
    return {
      current: mirror.isCurrent,
      items: [...mirror.snapshot()],
      changed: mirror.snapshot().changedSince(first).length,
      totals: [...totals],
    };
  },
  scan: ({ key, revision, reverse, contains, limit }) =>
    void (items = db.scan({ prefix: key, pageSize: 3, contains, revision, reverse, limit })),
  watch: ({ key, revision, previous }) => void (items = db.watch({ prefix: key, fromRevision: revision, previous })),
  history: ({ key }) => void (items = db.history(key)),
  observe: ({ key }) => void (items = db.observe(key)),
  async take({ count }) {
    const taken = [];
    for (let next; taken.length < count && !(next = await items.next()).done;) taken.push(next.value);
    return taken;
  },
  lease: async ({ ttl }) => (held = await db.lease(ttl)).id,
  lock: ({ key, ttl, wait }) =>
    db.lock(key, { ttl, signal: wait && AbortSignal.timeout(1000 * wait) }).then(
      (lock) => (held = lock).fencingToken,
      (error) => (error.name === "AbortError" ? null : Promise.reject(error)),
    ),
  campaign: async ({ key, value, ttl }) => (held = await db.campaign(key, value, { ttl })).fencingToken,
  proclaim: ({ value }) => held.proclaim(value),
  wait_lost: () => lost(held),
  release: ({ canceled }) => held.release({ signal: canceled && AbortSignal.abort() }),
  try_lock: async ({ key, ttl }) => (held = await db.tryLock(key, { ttl }))?.fencingToken,
  outlast: ({ key, ttl }) => db.withLock(key, lost, { ttl }),
  async contend({ key, value, ttl, count }) {
    let inside = 0;
    const hold = async () => {
      inside++;
      await db.put(key, value);
      return inside--;
    };
    return Math.max(...(await Promise.all(Array.from({ length: count }, () => db.withLock(key, hold, { ttl })))));
  },
  burst: async ({ key, value, count }) =>
    (await Promise.allSettled(Array.from({ length: count }, () => db.put(key, value)))).filter((it) => it.reason)
      .length,
  position: () => items.position,
  async close_watch() {
    setTimeout(items.close, 100);
    return (await items.next()).value;
  },
  async time_puts({ value, count, bare }) {
    const started = performance.now();
    while (count--)
      await (bare
        ? (await fetch(`${config.servers[0]}/kv?key=k`, { method: "PUT", body: value })).text()
        : db.put("k", value));
    return (performance.now() - started) / 1000;
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line, (name, it) =>
    name === "revision" ? BigInt(it) : ["key", "value"].includes(name) ? Buffer.from(it, "base64") : it,
  );
  if (!db) [config, db] = [request, await connect(request)];
  else {
    try {
      console.log(JSON.stringify({ result: await operations[request.op](request) }, encode));
    } catch (error) {
      if (!(error instanceof ConureError)) throw error;
      console.log(
        JSON.stringify({ error: error.code, applied: error.applied, message: error.message, type: error.name }),
      );
    }
  }
}
