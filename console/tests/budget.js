// Measures the figures of docs/CONSOLE.md. Run it with release binaries on an idle machine.

import { randomBytes } from "node:crypto";
import fs from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { openConsole } from "./support/browser.js";
import { startCluster } from "./support/cluster.js";

const [KEYS, RUNS, CPU_SAMPLE_MS] = [100_000, 5, 10_000];
const median = (values) => values.sort((a, b) => a - b)[values.length >> 1];
const report = (name, value, unit) => console.log(`${name}: ${Number(value.toPrecision(3))} ${unit}`);

/** Reports the longest task during `work`. The browser records only those over 50 ms. */
async function stalls(name, { page }, work) {
  await page.evaluate(() => {
    const tasks = (window.tasks = []);
    new PerformanceObserver((list) => tasks.push(...list.getEntries().map((it) => it.duration))).observe({
      type: "longtask",
    });
  });
  await work();
  await sleep(500);
  const tasks = await page.evaluate(() => window.tasks);
  console.log(
    `${name}: ${tasks.length} tasks over 50 ms${tasks.length ? `, the longest ${Math.max(...tasks)} ms` : ""}`,
  );
}

async function cpuPercent(nodes) {
  const threads = nodes.flatMap(({ process: { pid } }) =>
    fs.readdirSync(`/proc/${pid}/task`).map((id) => `/proc/${pid}/task/${id}/schedstat`),
  );
  const nanoseconds = () => threads.reduce((sum, file) => sum + parseInt(fs.readFileSync(file, "ascii")), 0);
  const before = nanoseconds();
  await sleep(CPU_SAMPLE_MS);
  return (nanoseconds() - before) / 1e4 / CPU_SAMPLE_MS;
}

test("cluster", async (t) => {
  const nodes = await startCluster(t, { size: 3 });
  const tab = await openConsole(t, nodes[2]);
  const [costs, delays] = [[], []];
  for (let run = 0; run < RUNS; run++) {
    await tab.setHidden(true);
    const idle = await cpuPercent(nodes);
    await tab.setHidden(false);
    costs.push((await cpuPercent(nodes)) - idle);
  }
  report("Cluster page, three nodes together", median(costs), "% of a core");
  for (let run = 0; run < RUNS; run++) {
    await nodes[2].call("POST", "/transfer", { ID: "node1" });
    await sleep(3000 + 200 * run);
    const started = performance.now();
    await nodes[0].kill();
    await tab.page.locator(".diagram:has(.member.unreachable):has(.member.leader)").waitFor();
    delays.push(performance.now() - started);
    await nodes[0].start();
    await tab.see("Healthy");
  }
  report("Killed leader and its successor shown, slowest", Math.max(...delays), "ms");
});

test("keys", async (t) => {
  const [node] = await startCluster(t);
  await node.putMany(KEYS, (index) => `many/${KEYS + index}`);
  const tab = await openConsole(t, node, "#/keys");
  const { page } = tab;
  const devtools = await page.context().newCDPSession(page);
  await page.addInitScript(() => {
    const check = () =>
      document.querySelector("[aria-expanded]") && requestAnimationFrame(() => (window.shownAt ??= performance.now()));
    new MutationObserver(() => window.shownAt || check()).observe(document, { subtree: true, childList: true });
  });
  const loads = [];
  for (let run = 0; run < RUNS; run++) {
    await devtools.send("Network.clearBrowserCache");
    await page.reload();
    await sleep(2000);
    loads.push(await page.evaluate(() => window.shownAt));
  }
  report("Keys on screen, empty cache", median(loads), "ms");

  await tab.keys("ArrowRight");
  await stalls("Scrolling through 100,000 keys", tab, () =>
    page.evaluate(
      async (last) => {
        for (const tree = document.querySelector(".tree"); !tree.textContent.endsWith(last); tree.scrollTop += 3000)
          await new Promise(requestAnimationFrame);
      },
      `${2 * KEYS - 1}`,
    ),
  );

  for (const [name, value] of Object.entries({ text: "é text,".repeat(1 << 20), binary: randomBytes(8 << 20) })) {
    await node.put(name, value);
    for (const view of ["keys", "history"])
      await stalls(`8 MiB of ${name} in ${view}`, tab, () => tab.go(`#/${view}/${name}`).then(() => tab.see("8 MiB")));
  }

  await tab.go("#/watch");
  await tab.see("Live");
  for (const total of [20_000, 40_000, 60_000]) {
    await stalls("1,000 events a second", tab, async () => {
      for (let [tick, start] = [1, Date.now()]; tick <= 1000; tick++) {
        await node.putMany(20, (index) => `event/${tick}/${index}`, "x".repeat(256));
        await sleep(Math.max(0, start + 20 * tick - Date.now()));
      }
    });
    await tab.see(`${total.toLocaleString("en")} changes`);
    await devtools.send("HeapProfiler.collectGarbage");
    report(`Heap after ${total} events`, (await devtools.send("Runtime.getHeapUsage")).usedSize / 1e6, "MB");
  }
});
