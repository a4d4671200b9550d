import assert from "node:assert/strict";
import { test } from "node:test";
import { openConsole } from "../support/browser.js";
import { addUser, startCluster, until } from "../support/cluster.js";

test("short: a limited user sees only the permitted keys and actions", async (t) => {
  const [node] = await startCluster(t, { secure: true });
  for (const key of ["app/a", "apple", "secret/x", "shared/a/1", "shared/b/1", "shared/c/1"]) await node.put(key, key);
  await node.call("POST", "/access", {
    set_role: { name: "app", read: ["app/", "shared/a/", "shared/c/"], write: ["app/"] },
  });
  await addUser(node, "bob", ["app"]);
  const tab = await openConsole(t, node, "", "bob");
  await tab.seeTree(["app/", "shared/"]);
  await tab.seeAll("#nav a", ["Keys", "Watch", "Leases"]);
  await tab.go("#/keys/shared/a/1");
  await tab.seeTree(["app/", "shared/", "a/", "1", "c/"]);
  await tab.seeValue("shared/a/1");
  assert.equal(await tab.role("button", "Edit").count(), 0);
  await tab.go("#/keys/secret/x");
  await tab.see("Permission denied");
  await tab.go("#/watch");
  await tab.see("Live");
  const { id } = await node.json("POST", "/leases?ttl=1h");
  await node.put("secret/y", "v", `&lease=${id}`);
  await tab.go("#/leases");
  await tab.see("No locks");
  assert.doesNotMatch(await tab.page.locator("main").textContent(), /secret|Revoke/);
});

test("a key, its history and a watch show who has written it", async (t) => {
  const [node] = await startCluster(t, { secure: true });
  await node.put("k", "old");
  await addUser(node, "bob", ["admin"]);
  const [tab, watcher] = [await openConsole(t, node, "#/keys/k", "bob"), await openConsole(t, node, "#/watch")];
  await watcher.see("Live");
  await tab.edit("new");
  await tab.save();
  const shows = (it, selector, text) => until(() => it.page.locator(selector, { hasText: text }).first().isVisible());
  await shows(tab, "main dd", "bob");
  await shows(watcher, "main td", "bob");
  await tab.press("History", "link");
  await shows(tab, "main td", "bob");
  await shows(tab, "main td", /\d{4}.* \d\d:\d\d:\d\d/);
});

test("short: a lost login is asked for again, and keeps the edit", async (t) => {
  const [node] = await startCluster(t, { secure: true });
  await node.put("k", "old");
  const tab = await openConsole(t, node, "#/keys/k");
  await tab.edit("typed");
  await addUser(node, "ada", ["admin"]);
  await tab.see("Your login has expired");
  await tab.type("User name", "ada");
  await tab.type("Password", "wrong");
  await tab.press("Log in");
  await tab.see("Invalid user name or password");
  await tab.logIn("ada");
  await tab.save();
  assert.equal(await node.get("k"), "typed");
  await tab.press("Log out");
  await until(async () => (await node.json("GET", "/access")).tokens.length === 0);
});

test("an admin turns authentication on, and manages roles, users and tokens", async (t) => {
  const [, node] = await startCluster(t, { size: 2 });
  const tab = await openConsole(t, node, "#/access");
  await tab.press("Add user");
  await tab.submit("Save", { Name: "ada", Password: "ada-password" });
  await tab.logIn("ada");
  await tab.see("ada on node2");
  await tab.press("Add role");
  await tab.submit("Save", { Name: "app", "Read prefixes": "app/\nshared/" });
  await tab.see("shared/");
  await tab.press("Add user");
  await tab.type("Name", "ada");
  await tab.press("Save");
  await tab.see("This name is taken");
  await tab.press("app", "checkbox");
  await tab.submit("Save", { Name: "bob", Password: "bob-password" });
  assert.match(await tab.copied("Copy as curl"), /"password":"…"/);
  await tab.press("Edit user bob");
  await tab.submit("Save", { "Rate limit": "500" });
  await tab.see("500/s");
  await tab.type("User", "bob");
  await tab.type("Key", "app/x");
  await tab.press("Check");
  await tab.seeAll("[role=status] .badge", ["Can read", "Cannot write"]);
  await tab.press("New token for bob");
  await tab.submit("Create");
  const token = await tab.field("Token").inputValue();
  await tab.submit("Close");
  const bob = await openConsole(t, node, "#/watch");
  await bob.submit("Log in", { Token: token });
  await bob.see("Live");
  await tab
    .role("row", /bob in 30 days/)
    .getByRole("button")
    .press("Enter");
  await tab.submit("Revoke");
  await bob.see("Your login has expired");
  await tab.press("Delete role app");
  await tab.submit("Delete", { "Type app to confirm": "app" });
  await tab.see("No roles");
  await tab.press("Delete user bob");
  await tab.submit("Delete", { "Type bob to confirm": "bob" });
  await tab.seeAll("[aria-label=Users] strong", ["ada"]);
});
