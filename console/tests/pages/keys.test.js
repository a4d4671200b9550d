import assert from "node:assert/strict";
import fs from "node:fs";
import { test } from "node:test";
import { openConsole } from "../support/browser.js";
import { ADMIN_TOKEN, ENV, run, startCluster, until } from "../support/cluster.js";

async function start(t, values, hash, options) {
  const [node] = await startCluster(t, options);
  for (const [key, value] of Object.entries(values)) await node.put(key, value);
  return [node, await openConsole(t, node, hash)];
}

for (const secure of [false, true]) {
  test(`short: two editors get one conflict, and nothing is lost (secure: ${secure})`, async (t) => {
    const [node, first] = await start(t, { doc: "base" }, "#/keys/doc", { secure });
    const second = await openConsole(t, node, "#/keys/doc");
    await first.edit("one");
    await second.edit("two");
    await first.save();
    await second.see("changed while you were editing");
    await second.keys("Control+s");
    await second.seeAll(".diff td", ["one", "two"]);
    assert.equal(await node.get("doc"), "one");
    await node.put("doc", "three");
    await second.press(/^Replace revision/);
    await second.seeAll(".diff td", ["three", "two"]);
    await second.type("Value", "merged");
    await second.press(/^Replace revision/);
    await first.seeValue("merged");
  });

  test(`${secure ? "" : "short: "}markup stays text, and copied commands store the exact value (secure: ${secure})`, async (t) => {
    const [node, tab] = await start(t, {}, "", { secure });
    const ca = `${node.dir}/certs/ca.crt`;
    const env = { ...ENV, ...(secure && { CONURE_TOKEN: ADMIN_TOKEN, CURL_CA_BUNDLE: ca, CONURE_CA: ca }) };
    const cases = {
      "</script>": "<img src=x onerror=alert(1)>",
      "-a b+[1]": `@it's "$(echo no)" \`x\` \\n\né!`,
      "\\x00": "-a\tb",
      empty: "",
      dash: "-",
    };
    for (const [name, value] of Object.entries(cases)) {
      await tab.go("#/new");
      await tab.type("Key", name);
      await tab.type("Value", value);
      await tab.save();
      await tab.seeValue(value);
      assert.equal(await tab.page.locator("main img").count(), 0);
      for (const tool of ["curl", "conuresh"]) {
        const command = await tab.copied(`Copy as ${tool}`);
        assert.doesNotMatch(command, /conure_/);
        await node.call("DELETE", "/kv?prefix=");
        await run("sh", ["-c", `exec </dev/null; ${command}`], { env });
        assert.equal(await node.get(name.replace("\\x00", "\0")), value, command);
      }
    }
  });
}

test("short: saving without an edit changes no byte, and keeps the lease or TTL", async (t) => {
  const [node, tab] = await start(t, {});
  const { id } = await node.json("POST", "/leases?ttl=1h");
  const values = [
    "a\r\nb\r\n",
    "\na\rb\r\n",
    '\ufeff{"n": 18446744073709551615}',
    Buffer.from([255, 0, 13]),
    "x".repeat(300_000),
  ];
  for (const [index, value] of values.entries()) {
    await node.call("PUT", `/kv?key=%FF%0A${index}&${index % 2 ? "ttl=1h" : `lease=${id}`}`, value);
    await tab.go(`#/keys/%FF%0A${index}`);
    await tab.role("heading", `\\xff\\x0a${index}`).waitFor();
    await tab.press("Edit");
    await tab.save();
    assert.deepEqual(fs.readFileSync(await tab.downloaded("Download")), Buffer.from(value));
    const [item] = (await node.json("GET", `/kv?prefix=%FF%0A${index}`)).items;
    assert.equal(item.version, 2);
    assert.ok(index % 2 ? item.expires_at_ms : item.lease === id);
  }
});

test("bad input is explained, and the draft survives it", async (t) => {
  const [node, tab] = await start(t, { taken: "theirs" }, "#/new", { flags: ["--set=limits.max_value_bytes=1KiB"] });
  for (const [key, value, ttl, message] of [
    ["", "x", "", "Enter a key"],
    ["é".repeat(2049), "x", "", "4,098 bytes"],
    ["k", '{"a":1,}', "", "Invalid JSON"],
    ["k", "x".repeat(2000), "", "limit of 1 KiB"],
    ["k", "x", "soon", "ttl:"],
    ["taken", "mine", "", "already exists"],
  ]) {
    for (const [label, text] of Object.entries({ Key: key, Value: value, TTL: ttl })) await tab.type(label, text);
    await tab.keys("Control+s");
    await tab.see(message);
    assert.equal(await tab.field("Value").inputValue(), value);
  }
  await tab.go("#/watch");
  await tab.go("#/new");
  assert.equal(await tab.field("Value").inputValue(), "mine");
  const upload = async (name, buffer) => {
    await tab.page.locator("[type=file]").setInputFiles({ name, mimeType: "text/plain", buffer });
    await tab.see(name);
  };
  await tab.type("Key", "file");
  await upload("large.bin", Buffer.alloc(20 << 20));
  await tab.keys("Control+s");
  await tab.see("limit of 1 KiB");
  await upload("small.csv", Buffer.from("\ufeffa;b\r\n"));
  await tab.save();
  assert.deepEqual([await node.get("file"), await node.get("taken")], ["\ufeffa;b\r\n", "theirs"]);
});

test("a save whose response is lost is applied once", async (t) => {
  const [node, tab] = await start(t, { k: "old" }, "#/keys/k");
  await tab.edit("new");
  await tab.page.route("**/kv?key=k", (route) =>
    route.request().method() === "PUT" ? route.fetch().then(() => route.abort()) : route.continue(),
  );
  await tab.keys("Control+s");
  await tab.see("may have been applied");
  await tab.page.unrouteAll({ behavior: "wait" });
  await tab.save();
  assert.equal((await node.json("GET", "/kv?prefix=k")).items[0].version, 2);
});

test("short: deleting a folder needs its name, and spares its neighbours", async (t) => {
  const [node, tab] = await start(t, { test: "", "test/a": "", "test/b/c": "", test2: "" }, "#/folder/test");
  await tab.see("Select a key");
  assert.equal(await tab.role("button", "Delete folder").count(), 0);
  await tab.go("#/folder/test/");
  await tab.press("Delete folder");
  await tab.type("Type test/ to confirm", "test");
  assert.ok(await tab.role("button", "Delete 2 keys").isDisabled());
  await tab.submit("Delete 2 keys", { "Type test/ to confirm": "test/" });
  await tab.seeTree(["test", "test2"]);
  assert.equal((await node.json("GET", "/kv?prefix=&count_only")).count, 2);
  assert.deepEqual(await tab.accessibilityViolations(), []);
  let failures = 2;
  await tab.page.route(/kv\?key=|backups\/keys/, (route) => (failures++ % 3 ? route.abort() : route.continue()));
  await tab.press(/^Undo/);
  await tab.see("2 keys restored, 0 skipped.");
  await tab.page.unrouteAll();
  await tab.page.getByRole("treeitem", { name: "test/" }).waitFor();
  await tab.go("#/keys/test");
  await tab.press("Delete");
  await tab.submit("Delete");
  await node.call("DELETE", "/kv/test2");
  await tab.press(/^Undo/);
  await tab.see("1 key restored, 0 skipped.");
});

test("short: a folder shows its largest folders, and a large one is deleted in batches", async (t) => {
  const [node, tab] = await start(t, { "a/<b>/1": "x", "a/z/1": "x".repeat(95), "a/z/2": "" }, "#/folder/a/");
  await tab.see("105 bytes");
  await node.put("a/k", "");
  await tab.press("Refresh");
  await tab.seeAll(".usage td:not(:has(progress))", [
    "z/",
    "105 bytes",
    "2",
    "<b>/",
    "8 bytes",
    "1",
    "Other keys",
    "3 bytes",
    "1",
  ]);
  assert.deepEqual(await tab.accessibilityViolations(), []);
  // The folder appears large, a batch has one key, and the response to the second batch is lost.
  await tab.page.route(/usage/, (route) => route.fulfill({ json: { count: 100_000, bytes: 1, common_prefixes: [] } }));
  let batches = 0;
  await tab.page.route(/limit=2000/, async (route) => {
    const response = await route.fetch({ url: route.request().url().replace("limit=2000", "limit=1") });
    await (++batches === 2 ? route.abort() : route.fulfill({ response }));
  });
  await tab.press("Delete folder");
  await tab.type("Type a/ to confirm", "a/");
  await tab.press("Delete 100,000 keys");
  await tab.see("may have been applied");
  await tab.submit("Delete 100,000 keys");
  await tab.see("Deleted 4 keys");
  assert.deepEqual([batches, (await node.json("GET", "/kv?prefix=&usage")).count], [5, 0]);
  await tab.press(/^Undo/);
  await tab.see("4 keys restored, 0 skipped.");
});

test("the tree follows the keyboard and the delimiter, and loads as it scrolls", async (t) => {
  const [node, tab] = await start(t, { "a/x:1": "first", "a/y": "second", b: "" }, "#/keys");
  await tab.seeTree(["a/", "b"]);
  await tab.keys("ArrowRight");
  await tab.seeTree(["a/", "x:1", "y", "b"]);
  await tab.keys("ArrowDown", "ArrowDown", "Enter");
  await tab.seeValue("second");
  await tab.keys("e");
  await tab.field("Value").waitFor();
  await tab.keys("Escape");
  await tab.seeValue("second");
  await tab.keys("ArrowLeft", "ArrowLeft", "?");
  await tab.submit("Close");
  await tab.seeTree(["a/", "b"]);
  await tab.type("Delimiter", ":");
  await tab.seeTree(["a/x:", "a/y", "b"]);
  await node.putMany(2500, (index) => `n${10_000 + index}`);
  await tab.role("tree", "Keys").press("/");
  await tab.keys("n", "Enter");
  await until(() => tab.keys("End").then(() => tab.role("treeitem", "n12499").isVisible()));
  assert.ok((await tab.role("treeitem").count()) < 60);
  await tab.go("#/keys");
  await tab.page.setViewportSize({ width: 360, height: 1400 });
  await tab.role("treeitem", "n12499").click();
  await tab.seeValue("v");
});

test("history compares versions, and restores one only over what was shown", async (t) => {
  const [node, tab] = await start(t, { k: "one" }, "#/keys/k");
  await node.put("k", "two");
  await tab.seeValue("two");
  await tab.press("Set TTL");
  await tab.submit("Set TTL", { TTL: "3h" });
  await tab.see("in 3 h");
  await tab.press("Delete");
  await tab.submit("Delete");
  await tab.see("does not exist");
  await tab.press("History", "link");
  await tab.press("Right: Revision 2");
  await tab.seeAll(".diff td", ["two", "one"]);
  await tab.press("Restore revision 2");
  await tab.see("written as a new version");
  await node.put("k", "other");
  await tab.press("Restore");
  await tab.see("has changed since");
  assert.equal(await node.get("k"), "other");
  await tab.submit("Restore");
  await tab.seeValue("one");
  await tab.seeTree(["k"]);
});
