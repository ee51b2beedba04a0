// Visits every view of a cluster with realistic data. Checks accessibility, the phone layout and
// the page's total size, and writes the documentation's screenshots to STELE_SCREENSHOTS.

import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { basename, join } from "node:path";
import { gzipSync } from "node:zlib";
import { scenario } from "./browser.js";
import { below, kubernetesObjects, repository } from "./server.js";

const SETTINGS = "/config/shop/checkout";
const settings = (replicas, timeout) =>
  JSON.stringify({ image: "shop/checkout:4.2", replicas, database: { host: "db-1.internal", timeout } });

/** The n-th real object of this kind, as bytes. */
const objectsOf = (kind) => {
  const values = kubernetesObjects(kind);
  return (number) => Buffer.from(values[number % values.length], "latin1");
};

async function fillCluster(server) {
  for (const [kind, count] of Object.entries({ event: 840, lease: 112, pod: 175 })) {
    const object = objectsOf(kind);
    const namespaces = ["shop", "shop", "kube-system", "monitoring"];
    await server.fill(
      count,
      (number) => [`/registry/${kind}s/${namespaces[number % 4]}/web-${number}`, object(number)],
      50,
    );
  }
  for (const [index, ID] of ["7587869731234567001", "7587869731234598113"].entries()) {
    await server.call("lease/grant", { ID, TTL: 3600 });
    await server.put(`/elections/primary/${BigInt(ID).toString(16)}`, `db-${index + 1}`, ID);
  }
  await server.addUser("shop", { "/config/shop/": "READWRITE", "/registry/": "READ" });
  await server.put("/config/flags/new-cart", "true");
  await server.put("/config/shop/catalog", settings(2, "5s"));
  return server.put(SETTINGS, settings(3, "5s"));
}

scenario("a tour of all views", { size: 3, isSecure: true }, async ({ tab, page, server }) => {
  const screenshot = (name) => page.screenshot({ path: join(process.env.STELE_SCREENSHOTS, `${name}.png`) });
  async function check(phoneScreenshot) {
    const desktop = page.viewportSize();
    await tab.checkAccessibility();
    await page.setViewportSize({ width: 360, height: 720 });
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360, "wider than a phone");
    if (phoneScreenshot) await screenshot(phoneScreenshot);
    await page.setViewportSize(desktop);
  }
  const from = await fillCluster(server);

  await tab.open("live?prefix=/config/");
  await tab.sees("Watching");
  await server.put(SETTINGS, settings(3, "2s"));
  await server.call("kv/deleterange", below("/config/flags/"));
  await server.put("/config/shop/search", settings(1, "1s"));
  await server.put(SETTINGS, settings(8, "2s"));
  await tab.sees("4 changes");
  await check();

  const pod = objectsOf("pod")(0);
  const key = `/registry/pods/default/${/[a-z]+-\w{9,10}-\w{5}/.exec(pod.toString("latin1"))[0]}`;
  await server.put(key, pod);
  await tab.open(`keys?prefix=/registry/pods/&key=${key}`);
  await tab.sees('kind: "Pod"', "pre");
  await check("phone-pod");
  await screenshot("pod");
  await tab.open("keys");
  for (const name of [/^registry/, /^checkout/]) {
    await page.getByRole("treeitem", { name }).click();
  }
  await tab.sees("shop/checkout:4.2", "pre");
  await server.fill(60, (number) => [`/registry/events/shop/new-${number}`, objectsOf("event")(number)]);
  await tab.sees(/events.*B\/s/, "[aria-level='3']");
  await check("phone");
  await screenshot("keys");

  await tab.open(`history?prefix=/config/&from=${from}`);
  await tab.expand(SETTINGS);
  await tab.sees('"replicas": 8', "ins");
  await check("phone-history");
  await tab.use("Switch between light and dark");
  assert.equal(await page.evaluate(() => getComputedStyle(document.body).colorScheme), "dark");
  await page.getByRole("heading", { name: "are kept" }).click();
  await screenshot("history");
  await page.evaluate(() => document.documentElement.style.removeProperty("color-scheme"));

  for (const [view, text] of Object.entries({ leases: "holder", users: "read and write", cluster: "Healthy" })) {
    await tab.open(view);
    await tab.sees(text);
    await check();
  }
  // Three refreshes under a changing load give the charts a shape.
  await page.locator("figure:first-child path[d]").waitFor({ state: "attached" });
  for (const puts of [40, 150, 80]) {
    const drawn = await page.locator("figure path").first().getAttribute("d");
    await server.fill(
      puts,
      (number) => [`/registry/events/shop/load-${puts}-${number}`, objectsOf("event")(number)],
      1,
    );
    await page.locator(`figure:first-child path:not([d="${drawn}"])`).waitFor({ state: "attached" });
  }
  await check("phone-cluster");
  await screenshot("cluster");
});

scenario("the page has less than 60 kB, with each served file compressed separately", {}, async ({ server }) => {
  const paths = readdirSync(join(repository, "src/api/web/console/page"), { recursive: true });
  // The modules of the first view are served only as a part of main.js.
  const responses = await Promise.all(paths.map((path) => fetch(`${server.url}/console/${basename(path)}`)));
  const files = await Promise.all(responses.filter(({ ok }) => ok).map((response) => response.arrayBuffer()));
  const bytes = files.reduce((sum, file) => sum + gzipSync(file).length, 0);
  assert(bytes > 0 && bytes < 60_000, `${bytes} bytes`);
});
