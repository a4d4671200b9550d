// Writes the README's screenshot or, with a directory as the argument, screenshots of every view.

import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { openConsole } from "./support/browser.js";
import { startCluster } from "./support/cluster.js";
import { populate, tour } from "./support/tour.js";

const LOAD_MS = 120_000;
const directory = process.argv[2];

test("screenshots", async (t) => {
  const nodes = await startCluster(t, { size: 3, secure: true, host: "127.0.0.1" });
  await populate(nodes[0]);
  const tab = await openConsole(t, nodes[2], "", null);
  const save = (path) => tab.page.screenshot({ path, fullPage: true, animations: "disabled" });
  if (directory) return tour(tab, nodes, (name) => save(`${directory}/${name}.png`));
  await tab.logIn("ada");
  const transfer = sleep(LOAD_MS / 2).then(() => nodes[0].call("POST", "/transfer", { ID: "node2" }));
  for (let [index, end] = [0, Date.now() + LOAD_MS]; Date.now() < end; index++) {
    const reads = Array.from({ length: 4 + 2 * Math.sin(Date.now() / 7000) }, () => nodes[2].get("motd"));
    await Promise.all([
      nodes[0].put(`orders/${index}`, "paid"),
      ...reads,
      sleep(9 + 3 * Math.sin(Date.now() / 11_000)),
    ]);
  }
  await transfer;
  await save(fileURLToPath(new URL("../../docs/console.png", import.meta.url)));
});
