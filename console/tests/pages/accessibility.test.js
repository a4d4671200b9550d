import assert from "node:assert/strict";
import { test } from "node:test";
import { openConsole } from "../support/browser.js";
import { startCluster } from "../support/cluster.js";
import { populate, tour } from "../support/tour.js";

test("every view passes axe-core and fits its window, in both themes and at phone width", async (t) => {
  const nodes = await startCluster(t, { size: 3, secure: true });
  await populate(nodes[0]);
  const tab = await openConsole(t, nodes[2], "", null);
  const findings = [];
  await tour(tab, nodes, async (name) => {
    findings.push(...(await tab.accessibilityViolations()).map((it) => `${name}: ${it}`));
    const overflows = await tab.page
      .locator("html, main, dialog")
      .evaluateAll((all) => all.some((it) => it.scrollWidth > it.clientWidth));
    if (overflows) findings.push(`${name}: scrolls sideways`);
  });
  assert.deepEqual(findings, []);
});
