// Measures the console on a large store, and the page's memory while it watches a busy prefix.
//
//   tests/clients/run.sh console-scale
//
// STELE_CONSOLE_KEYS sets the number of keys (default: ten million), and STELE_CONSOLE_SECONDS the
// duration of the watch (default: 60). Durations are measured inside the page, until the browser
// has drawn the result.
//
// STELE_CONSOLE_DATA names a data directory that is kept, so that only the first run has to fill it.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { browser } from "./browser.js";
import { below, createCluster } from "./server.js";

const KEYS = Number(process.env.STELE_CONSOLE_KEYS ?? 10_000_000);
const WATCH_SECONDS = Number(process.env.STELE_CONSOLE_SECONDS ?? 60);
const [ROUNDS, MEMORY_SAMPLES, TXN_OPS] = [5, 6, 5000];

/** Generates a key and value. Keys ascend, and span ten kinds with 200 namespaces each. */
function entry(number) {
  const folder = Math.floor((number * 2000) / KEYS);
  return [`/registry/kind-${Math.floor(folder / 200)}/ns-${100 + (folder % 200)}/${1e9 + number}`, "0123456789abcdef"];
}

async function fillIfEmpty(server) {
  const { count } = await server.call("kv/range", { ...below("/registry/"), count_only: true });
  if (count) return assert.equal(Number(count), KEYS, `STELE_CONSOLE_DATA has ${count} keys, not ${KEYS}. Remove it.`);
  console.time(`filling ${KEYS} keys`);
  await server.fill(KEYS, entry, TXN_OPS);
  console.timeEnd(`filling ${KEYS} keys`);
}

/** The server is idle when it uses under 5% of a core, and no flush or compaction is running. */
async function waitUntilIdle(server) {
  for (let previous = -Infinity; ; await sleep(1000)) {
    const metrics = await (await fetch(`${server.plainUrl}/metrics`)).text();
    const seconds = Number(metrics.match(/^process_cpu_seconds_total (.+)/m)[1]);
    if (seconds - previous < 0.05 && !/^stele_storage_running_\w+ [1-9]/m.test(metrics)) return;
    previous = seconds;
  }
}

/** Runs in the page before the console's scripts. */
function installStopwatch() {
  globalThis.levelShown = (level) =>
    new Promise((resolve) => {
      new MutationObserver((_, observer) => {
        if (!document.querySelector(`[aria-level="${level}"]`)) return;
        observer.disconnect();
        requestAnimationFrame(() => setTimeout(() => resolve(performance.now())));
      }).observe(document, { childList: true, subtree: true });
    });
  globalThis.firstView = globalThis.levelShown(3);
}

/** Runs in the page. */
async function openRow([level, index]) {
  const [start, shown] = [performance.now(), globalThis.levelShown(level + 1)];
  document.querySelectorAll(`[aria-level="${level}"]`)[index].click();
  return (await shown) - start;
}

/** Each round uses a new browser profile and opens different prefixes. */
async function measureTree(server) {
  const rounds = [];
  for (let round = 0; round < ROUNDS; round++) {
    const page = await browser.newPage();
    await page.addInitScript(installStopwatch);
    // A new window keeps the browser busy for a moment. Wait, so that this time is not measured.
    await page.waitForTimeout(1000);
    await page.goto(`${server.url}/console/`);
    rounds.push({
      "first view, ms": Math.round(await page.evaluate(() => globalThis.firstView)),
      "100 prefixes, ms": Math.round(await page.evaluate(openRow, [3, round])),
      "100 keys, ms": Math.round(await page.evaluate(openRow, [4, round])),
    });
    await page.close();
  }
  console.table(rounds);
}

async function measureMemory(server) {
  const page = await browser.newPage();
  const devtools = await page.context().newCDPSession(page);
  await page.goto(`${server.url}/console/#live?prefix=/busy/`);
  await page.getByText("Watching").waitFor();
  const samples = [];
  for (let changes = 0; samples.length < MEMORY_SAMPLES; ) {
    for (const end = Date.now() + (1000 * WATCH_SECONDS) / MEMORY_SAMPLES; Date.now() < end; changes += 500) {
      // Up to 10,000 changes a second.
      await Promise.all([server.fill(500, (number) => [`/busy/${number}`, "x".repeat(200)]), page.waitForTimeout(50)]);
    }
    await page.getByText(`${changes.toLocaleString("en")} changes`).waitFor();
    await devtools.send("HeapProfiler.collectGarbage");
    const { usedSize, embedderHeapUsedSize, backingStorageSize } = await devtools.send("Runtime.getHeapUsage");
    const { nodes } = await devtools.send("Memory.getDOMCounters");
    samples.push({
      changes,
      "heap, kB": Math.round((usedSize + embedderHeapUsedSize + backingStorageSize) / 1000),
      nodes,
    });
  }
  console.table(samples);
}

const [server] = createCluster({ flags: [`--max-txn-ops=${TXN_OPS}`, "--quota-backend-bytes=-1"] });
if (process.env.STELE_CONSOLE_DATA) server.flags.push(`--data-dir=${process.env.STELE_CONSOLE_DATA}`);
try {
  await server.start();
  await fillIfEmpty(server);
  // Remove the keys that an earlier run has watched, so that every run sees the same tree.
  await server.call("kv/deleterange", below("/busy/"));
  console.time("waiting until the server is idle");
  await waitUntilIdle(server);
  console.timeEnd("waiting until the server is idle");
  await measureTree(server);
  await measureMemory(server);
} finally {
  await browser.close();
  await server.remove();
}
