// Sample data, and a visit to every view.

import { addUser } from "./cluster.js";

const KEY = "app/checkout/config";
const config = (timeout_ms, extra) =>
  JSON.stringify({ database: { host: "db.internal", pool: 20 }, timeout_ms, currencies: ["EUR", "USD"], ...extra });

export const VARIANTS = [
  ["light", 1280],
  ["dark", 1280],
  ["light", 360],
  ["dark", 360],
];

export async function populate(node) {
  for (const value of [config(500), config(800), config(1500, { retry: true })]) await node.put(KEY, value);
  for (const key of ["app/checkout/banner", "app/search/config", "flags/dark-mode", "flags/new-cart", "motd"])
    await node.put(key, "on");
  await node.put("app/checkout/sale", "10%", "&ttl=6h");
  await node.put("app/logo", Buffer.from(Array.from({ length: 200 }, (_, at) => at * 7)));
  for (const prefix of ["lock/deploy", "lock/deploy", "election/scheduler"]) {
    const { id } = await node.json("POST", "/leases?ttl=30m");
    await node.put(`${prefix}/${id}`, "host-7", `&lease=${id}`);
  }
  await node.call("POST", "/access", { set_role: { name: "app", read: ["app/", "flags/"], write: ["app/"] } });
  await addUser(node, "checkout", ["app"]);
}

/** Calls `look` for each view, theme and width. `tab` must show the login of the last of three nodes. */
export async function tour(tab, nodes, look) {
  const node = nodes[2];
  async function visit(name, text, hash) {
    if (hash) await tab.go(hash);
    await tab.see(text);
    for (const [colorScheme, width] of [...VARIANTS].reverse()) {
      await tab.page.emulateMedia({ colorScheme });
      await tab.page.setViewportSize({ width, height: 860 });
      await look(`${name}-${colorScheme}-${width}`);
    }
  }
  await visit("login", "Log in to");
  await tab.logIn("ada");
  await visit("cluster", "Healthy");
  await tab.press("Manage node2");
  await visit("manage", "Compact");
  await tab.keys("Escape");
  await visit("folder", "Delete folder", "#/folder/app/");
  await visit("hex", "00000010", "#/keys/app/logo");
  await visit("history", "Current", `#/history/${KEY}`);
  await visit("key", "Set TTL", `#/keys/${KEY}`);
  await tab.edit(config(2000, { retry: true }));
  await node.put(KEY, config(1500, { retry: false }));
  await tab.keys("Control+s");
  await visit("conflict", "Not saved");
  await tab.keys("Escape");
  await tab.submit("Discard");
  await tab.go("#/watch");
  await tab.see("Live");
  await node.putMany(8, (index) => `orders/${1040 + index}`, '{"state":"paid"}');
  await node.call("DELETE", "/kv/flags/new-cart");
  await visit("watch", "flags/new-cart");
  await visit("leases", "lock/deploy", "#/leases");
  await visit("access", "checkout", "#/access");
  await tab.press("Edit role app");
  await visit("role", "Read prefixes");
  await tab.keys("Escape");
  await visit("backup", "Size of the store", "#/backup");
  await nodes[0].kill();
  await visit("degraded", "Degraded", "#/cluster");
  await nodes[1].kill();
  await visit("no-quorum", "No quorum");
}
