import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { openConsole } from "../support/browser.js";
import { ENV, run, startCluster, until } from "../support/cluster.js";

const row = (tab, name, text) => tab.role("row", new RegExp(`^${name} .*${text}`)).waitFor();

for (const secure of [false, true]) {
  test(`${secure ? "short: " : ""}one port shows all members, and a killed leader (secure: ${secure})`, async (t) => {
    const nodes = await startCluster(t, { size: 3, secure });
    const { leader_id } = await nodes[0].json("GET", "/status");
    const tab = await openConsole(
      t,
      nodes.find((it) => it.name !== leader_id),
    );
    await tab.see("Healthy: 3 of 3 voters in service, so the cluster survives 1 failure.");
    for (const { name } of nodes) await row(tab, name, secure ? "days left" : "No TLS");
    const leader = nodes.find((it) => it.name === leader_id);
    await leader.kill();
    await tab.see(`${leader_id} is unreachable`);
    await tab.see("Degraded: 2 of 3 voters in service, so one more failure stops writes.");
    await leader.start();
    await tab.see("Healthy");
  });
}

test("short: the verdict of a node that hangs is withdrawn", async (t) => {
  const [node] = await startCluster(t);
  const tab = await openConsole(t, node);
  await tab.see("Healthy");
  node.process.kill("SIGSTOP");
  await tab.see("State unknown: the node has not answered recently.");
  node.process.kill("SIGCONT");
  await tab.see("Healthy");
});

test("short: the load panel names a busy prefix of another member", async (t) => {
  const nodes = await startCluster(t, { size: 2 });
  const tab = await openConsole(t, nodes[0]);
  await tab.press("Prefix");
  await until(async () => {
    await nodes[1].json("GET", "/kv?prefix=%3Cb%3Ebusy/");
    return tab.role("row", /^<b>busy\/ /).isVisible();
  });
  await tab.press("Off");
  await tab.see("Choose what to rank.");
});

test("an operator maintains other members", async (t) => {
  const nodes = await startCluster(t, { size: 2, spares: 1 });
  const tab = await openConsole(t, nodes[0]);
  const manage = async (name, action) => {
    await tab.press(`Manage ${name}`);
    await tab.press(new RegExp(`^${action}`));
  };
  await tab.press("Add member");
  await tab.press(/^Learner/, "checkbox");
  await tab.submit("Add", { Name: "node3", "Raft address": nodes[2].raft });
  await row(tab, "node3", "Learner");
  await manage("node3", "Promote");
  await tab.submit("Promote");
  await row(tab, "node3", "Voter");
  await manage("node3", "Make leader");
  await tab.submit("Transfer");
  await row(tab, "node3", "Leader");
  await manage("node2", "Set log level");
  await tab.submit("Set", { Filter: "warn" });
  assert.deepEqual((await Promise.all(nodes.map((it) => it.call("GET", "/log-level")))).join(""), "info\nwarn\ninfo\n");
  await manage("node2", "Compact");
  await tab.submit("Compact");
  await until(async () => (await nodes[1].json("GET", "/status")).compactions > 0);
  nodes[1].process.kill("SIGSTOP");
  await row(tab, "node2", "Unreachable");
  await manage("node2", "Remove");
  await tab.see("2 voters remain: one more failure stops writes.");
  await tab.submit("Remove", { "Type node2 to confirm": "node2" });
  await tab.see("2 of 2 voters");
});

test("an edit survives a lost quorum and a node that goes away", async (t) => {
  const [other, node] = await startCluster(t, { size: 2 });
  await node.put("k", "old");
  await node.get("k");
  const tab = await openConsole(t, node);
  await other.kill();
  await tab.see("No quorum: node2 reaches 1 of 2 voters, and writes need 2.");
  await tab.go("#/keys/k");
  await tab.seeValue("old");
  await tab.see("may be out of date");
  await tab.edit("typed");
  await tab.keys("Control+s");
  await tab.see("no quorum, so nothing was changed");
  await node.kill();
  await tab.see(/node2 has been unreachable since \d\d:/);
  await tab.keys("Control+s");
  await tab.see("does not respond");
  await Promise.all([node.start(), other.start()]);
  await until(() => node.get("k"));
  await tab.seeAll("#banner p", []);
  await tab.save();
  assert.equal(await other.get("k"), "typed");
});

test("a follower that redirects shows its keys, and says why it cannot write", async (t) => {
  const [leader, follower] = await startCluster(t, { size: 2, flags: ["--follower-mode=redirect"] });
  await leader.put("k", "v");
  const tab = await openConsole(t, follower, "#/keys/k");
  await tab.edit("new");
  await tab.keys("Control+s");
  await tab.see("open the console there");
});

test("top shows members whose HTTP address it cannot reach", async (t) => {
  const [node] = await startCluster(t, { size: 2, flags: ["--http-advertise-addr=http://127.0.0.1:1"] });
  const { members } = JSON.parse(await run("conuresh", ["--server", node.url, "top", "--once", "-o", "json"]));
  assert.deepEqual(members.map((it) => it.role).sort(), ["follower", "leader"]);
});

test("a KVS node shows its members, and edits keys", async (t) => {
  const [node, other] = await startCluster(t, { size: 2, kvs: true });
  const tab = await openConsole(t, node);
  await tab.see("2 of 2 members in contact");
  await row(tab, "node2", "\\d s [+-]?\\d+ ms");
  await tab.seeAll("#nav a", ["Cluster", "Keys", "Watch", "Backup"]);
  assert.deepEqual(await tab.accessibilityViolations(), []);
  await tab.go("#/new/a/b");
  await tab.type("Value", "1");
  await tab.save();
  await tab.edit("2");
  await until(async () => (await other.get("a/b")) === "1");
  await other.put("a/b", "3");
  await tab.see("changed while you were editing");
  await tab.keys("Control+s");
  await tab.press(/^Replace revision/);
  await tab.seeValue("2");
  await tab.press("History", "link");
  await tab.seeAll(".diff td", ["3", "2"]);
  await tab.go("#/folder/a/");
  await tab.press("Delete folder");
  await tab.submit("Delete 1 key", { "Type a/ to confirm": "a/" });
  await until(async () => (await other.get("a/b")) === undefined);
  await tab.press(/^Undo/);
  await until(() => other.get("a/b"));
  await other.kill();
  await tab.go("#/cluster");
  await tab.see("node2 is unreachable");
});

test("short: the commands that a KVS node shows work", async (t) => {
  const [node, other] = await startCluster(t, { size: 2, kvs: true });
  await node.put("a/b", "1");
  const shell = (command) => run("sh", ["-ec", `exec </dev/null; ${command}`], { cwd: node.dir });
  const tab = await openConsole(t, node);
  await row(tab, "node2", "\\d+\\.\\d+\\.\\d+ [\\d.,]+ .iB [\\d.,]+ .iB");
  for (const [page, title, output] of [
    ["cluster", "List the members", /node2/],
    ["keys/a%2Fb", "Read a/b", /1/],
    ["folder/a%2F", "List a/", /a\/b/],
  ]) {
    await tab.go(`#/${page}`);
    await tab.see(title);
    for (const tool of ["curl", "conuresh"]) assert.match(await shell(await tab.copied(`Copy as ${tool}`)), output);
  }
  await tab.go("#/backup");
  await tab.see("Users are not included");
  await shell((await tab.page.locator("main pre").allTextContents()).join("\n"));
  await shell("test -f restored/node1/identity");

  await tab.go("#/cluster");
  const remove = async () => {
    await tab.press("Manage node2");
    await tab.press(/^Remove/);
    await tab.submit("Remove", { "Type node2 to confirm": "node2" });
    return tab.copied("Copy as conuresh");
  };
  const removal = await remove();
  await tab.press("Add member");
  await tab.submit("Add", { Name: "node2", Address: other.http });
  await shell(`${removal}; ${await tab.copied("Copy as conuresh")}`);
  await tab.see("2 of 2 members in contact");
  await other.kill();
  await row(tab, "node2", "Unreachable");
  assert.match(await remove(), /remove node2 --force$/);
  await tab.see("1 of 1 member in contact");
});

test("a user of a KVS node logs in, and stays logged in after a restart", async (t) => {
  const [node] = await startCluster(t, { kvs: true, kvsUser: "bob" });
  const tab = await openConsole(t, node, "", "bob");
  await tab.seeAll("#nav a", ["Keys", "Watch"]);
  await node.kill();
  await node.start();
  await until(() => node.call("GET", "/readyz"));
  await tab.go("#/new/k");
  await tab.type("Value", "1");
  await tab.save();
  await tab.seeValue("1");
});

test("the eventually consistent store of a cluster has its own console", async (t) => {
  const [node] = await startCluster(t, { secure: true, flags: ["--eventual"] });
  await until(() => node.call("PUT", "/eventual/kv/k", "eventual"));
  const tab = await openConsole(t, node, "eventual/#/keys/k");
  await tab.seeValue("eventual");
  await tab.go("#/cluster");
  await tab.see("1 of 1 member in contact");
});

test("the demo's console outlives the node that serves it", async (t) => {
  const demo = spawn("conure-db", ["demo"], { env: ENV });
  t.after(() => demo.kill() && once(demo, "exit"));
  let output = "";
  demo.stderr.on("data", (chunk) => (output += chunk));
  await until(() => output.includes("Demo commands"));
  const tab = await openConsole(t, { url: output.match(/http\S+/)[0].replace(/\/$/, "") });
  await tab.see("Served by node3");
  demo.stdin.write("kill 3\n");
  await tab.see("node3 is unreachable");
  await tab.see("Served by node2");
});
