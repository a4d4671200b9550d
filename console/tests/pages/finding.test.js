import assert from "node:assert/strict";
import { test } from "node:test";
import { openConsole } from "../support/browser.js";
import { ENV, run, startCluster, until } from "../support/cluster.js";

test("short: keys are found by a part, copied, renamed and exported", async (t) => {
  const [node] = await startCluster(t);
  for (const key of ["u1", "users/u17", "users/u17 ", "users/x"]) await node.put(key, key);
  const tab = await openConsole(t, node, "#/keys/u1");
  await tab.type("Search keys", "17");
  await tab.seeTree(["users/u17", "users/u17\\x20"]);
  await tab.type("Search keys", "u1");
  await tab.seeTree(["u1"]);
  await tab.press("Match anywhere in the key", "checkbox");
  await tab.seeTree(["u1", "users/u17", "users/u17\\x20"]);

  await tab.press("Copy to…");
  await tab.submit("Copy", { "New key": "u2" });
  await tab.role("heading", "u2").waitFor();
  await tab.press("Rename");
  await tab.type("New key", "users/x");
  await tab.press("Rename");
  await tab.see("already exists");
  await tab.press(/^Overwrite/, "checkbox");
  await tab.submit("Rename");
  await tab.role("heading", "users/x").waitFor();
  const stored = async () => (await node.json("GET", "/kv?prefix=")).items.map((it) => `${it.key}=${it.value}`);
  const expected = ["u1=u1", "users/u17=users/u17", "users/u17 =users/u17 ", "users/x=u1"];
  assert.deepEqual(await stored(), expected);

  await tab.go("#/folder/users%2F");
  const file = await tab.downloaded("Export");
  await node.call("DELETE", "/kv?prefix=");
  await run("conuresh", ["--server", node.url, "import", file], { env: ENV });
  assert.deepEqual(await stored(), expected.slice(1));
});

test("a refresh keeps the rows in view, and a search continues after an empty page", async (t) => {
  const [node] = await startCluster(t, { flags: ["--set=limits.max_txn_ops=1000"] });
  for (let first = 10_000; first < 62_000; first += 1000) {
    const success = Array.from({ length: 1000 }, (_, at) => ({ op: "put", key: `k${first + at}`, value: "" }));
    await node.call("POST", "/txn", JSON.stringify({ success }));
  }
  const tab = await openConsole(t, node, "#/keys");
  const tree = tab.role("tree", "Keys");
  await until(() => tree.evaluate((it) => (it.scrollTop = 1500 * 30) === it.scrollTop));
  for (const key of ["a", "k11505-new"]) await node.put(key, "");
  await tab.press("Refresh");
  await tab.see("k11505-new");
  assert.equal(await tree.evaluate((it) => it.scrollTop), 1501 * 30);
  await tab.type("Search keys", "61999");
  await tab.seeTree(["k61999"]);
});

test("a key that expires during an edit is created again only with a TTL", async (t) => {
  const [node] = await startCluster(t);
  await node.call("PUT", "/kv/session?ttl=1h", "old");
  const tab = await openConsole(t, node, "#/keys/session");
  await tab.edit("new");
  await node.call("POST", "/kv/session?ttl=1ms");
  await tab.see("deleted while you were editing");
  await tab.keys("Control+s");
  await tab.press("Create it again");
  await tab.submit("Create", { TTL: "2h" });
  await tab.seeValue("new");
  assert.ok((await node.json("GET", "/kv?prefix=")).items[0].expires_at_ms);
});

test("the role form refuses a wildcard", async (t) => {
  const [node] = await startCluster(t, { secure: true });
  const tab = await openConsole(t, node, "#/access");
  await tab.press("Add role");
  await tab.type("Name", "reader");
  await tab.type("Read prefixes", "app/*");
  await tab.press("Save");
  await tab.see("* is not a wildcard. The prefix app/ covers");
  await tab.submit("Save", { "Read prefixes": "app/" });
  assert.deepEqual((await node.json("GET", "/access")).roles.reader.read, ["app/"]);
});
