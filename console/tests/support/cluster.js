// Real nodes for the tests. CONURE_BIN names the directory of the binaries (default: target/debug).

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import os from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

export const BIN = process.env.CONURE_BIN ?? fileURLToPath(new URL("../../../target/debug", import.meta.url));
export const ADMIN_TOKEN = "an-admin-token-for-tests";
export const TIMEOUT_MS = Number(process.env.CONURE_TEST_TIMEOUT_MS ?? 60_000);

// Outgoing connections use 127.0.0.1, so on an address of its own a port stays free while its node is down.
const HOST = `127.${1 + (process.pid >> 16)}.${(process.pid >> 8) & 255}.${process.pid & 255}`;
const usedPorts = new Set();

export const ENV = { PATH: `${BIN}:${process.env.PATH}` };
export const run = async (program, args, options) =>
  (await promisify(execFile)(program, args, { env: ENV, ...options })).stdout;

/** Waits until `check` neither throws nor returns false. */
export async function until(check) {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(50)) {
    try {
      if ((await check()) === false) throw new Error(`timed out waiting for ${check}`);
      return;
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

async function freeAddress(host) {
  const server = net.createServer().listen(0, host);
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  if (usedPorts.has(port)) return freeAddress(host);
  usedPorts.add(port);
  return `${host}:${port}`;
}

class Node {
  constructor(fields) {
    Object.assign(this, fields);
  }

  start() {
    const log = fs.openSync(path.join(this.dir, `${this.name}.log`), "a");
    this.process = spawn("conure-db", this.args, { cwd: this.dir, env: ENV, stdio: ["ignore", log, log] });
    this.exited = once(this.process, "exit");
    fs.closeSync(log);
    // A node that is still starting says "ok".
    return until(async () => String(await this.call("GET", "/livez")) === "OK\n");
  }

  kill() {
    this.process.kill("SIGKILL");
    return this.exited;
  }

  /** Sends a request as an admin, and returns its body, or null for 404. */
  async call(method, target, body) {
    const headers = { Authorization: `Bearer ${ADMIN_TOKEN}` };
    const response = await fetch(`http://${this.http}${target}`, {
      method,
      headers,
      body: body?.constructor === Object ? JSON.stringify(body) : body,
    });
    const bytes = Buffer.from(await response.arrayBuffer());
    if (!response.ok && response.status !== 404) throw new Error(`${method} ${target}: ${bytes}`);
    return response.ok ? bytes : null;
  }

  json = async (...args) => JSON.parse(await this.call(...args));
  put = (key, value, query = "") => this.call("PUT", `/kv?key=${encodeURIComponent(key)}${query}`, value);
  get = async (key) => (await this.call("GET", `/kv?key=${encodeURIComponent(key)}`))?.toString();

  async putMany(count, keyOf, value = "v") {
    for (let first = 0; first < count; first += 125) {
      const success = Array.from({ length: Math.min(125, count - first) }, (_, at) => ({
        op: "put",
        key: keyOf(first + at),
        value,
      }));
      await this.call("POST", "/txn", { success });
    }
  }
}

/** Starts nodes that stop when `t` ends. A secure cluster has TLS, and the admin `ada`. `spares` do not join. */
export async function startCluster(
  t,
  { size = 1, spares = 0, secure = false, kvs = false, kvsUser = "", flags = [], host = HOST } = {},
) {
  const dir = fs.mkdtempSync(path.join(os.tmpdir(), "conure-console-"));
  const write = (name, text) => fs.writeFileSync(path.join(dir, name), text, { mode: 0o600 });
  const nodes = [];
  t.after(async () => {
    await Promise.all(nodes.map((node) => node.kill()));
    fs.rmSync(dir, { recursive: true });
  });
  write("secret", "a cluster secret for the console tests");
  write("token", ADMIN_TOKEN);
  if (secure) await run("conure-db", ["cert", "ca"], { cwd: dir });
  if (kvsUser) {
    write("password", `${kvsUser}-password`);
    write("users.yaml", 'roles: {app: {read: [""], write: [""]}}');
    const options = ["--role=app", "--users-file=users.yaml", "--password-file=password"];
    await run("conure-db", ["kvs", "add-user", kvsUser, ...options], { cwd: dir });
  }
  for (let index = 0; index < size + spares; index++) {
    const [name, http, https, raft] = [
      `node${index + 1}`,
      await freeAddress(host),
      await freeAddress(host),
      await freeAddress(host),
    ];
    const args = kvs
      ? ["kvs", `${name}.yaml`]
      : `--node-id ${name} --data-dir ${name} --http-addr ${http} --raft-addr ${raft} --etcd-addr none`.split(" ");
    if (kvs)
      write(
        `${name}.yaml`,
        `node_id: ${name}\nbind_address: ${host}\nport: ${http.split(":")[1]}\nseed_nodes: [${index ? `"${nodes[0].http}"` : ""}]\n` +
          (kvsUser && "users_file: users.yaml"),
      );
    else if (index > 0) args.push(index < size ? `--seeds=http://${nodes[0].http}` : "--join");
    if (secure) {
      await run("conure-db", ["cert", "node", name, host], { cwd: dir });
      args.push(
        `--tls-dir=certs/${name}`,
        `--https-addr=${https}`,
        "--cluster-secret-file=secret",
        "--admin-token-file=token",
      );
    }
    nodes.push(
      new Node({
        name,
        dir,
        http,
        raft,
        secure,
        args: [...args, ...flags],
        url: secure ? `https://${https}` : `http://${http}`,
      }),
    );
    await nodes[index].start();
  }
  for (const node of nodes.slice(0, size)) {
    await until(() => node.call("GET", "/readyz"));
    if (!kvs)
      await until(
        async () =>
          (await node.json("GET", "/raft/config")).servers.filter((it) => it.suffrage === "voter").length === size,
      );
  }
  if (secure) await addUser(nodes[0], "ada", ["admin"]);
  return nodes;
}

export const addUser = (node, name, roles) =>
  node.call("POST", "/access", { set_user: { name, roles, password: `${name}-password` } });
