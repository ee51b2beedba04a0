// The first screen: small trees are open, and values are previewed at a limited cost.

import assert from "node:assert/strict";
import { scenario } from "./browser.js";

const ROW = "[role=treeitem]";

/** Returns a list that receives the key of each read by the page. */
function recordReads(page) {
  const keys = [];
  page.on("request", (request) => request.url().endsWith("KV.Range") && keys.push(atob(request.postDataJSON().key)));
  return keys;
}

const testServer = { mode: "read", flags: ["--stele-faults"] };
scenario("the first screen shows keys, values, member and revision", testServer, async ({ tab, page, server }) => {
  await server.put("/app/config/db", '{"host":"<b>db","port":5432}');
  await server.put("/jobs/1", "queued");
  await server.put("leader", "ann");
  await tab.open();
  for (const value of ['{ "host": "<b>db", "port": 5432 }', "queued", "ann"]) await tab.sees(value, ".preview");
  await tab.sees("stele-1revision 4", "header");
  await tab.sees("No rule is active");
  for (const { width, maxTop } of [
    { width: 360, maxTop: 240 },
    { width: 1200, maxTop: 165 },
  ]) {
    await page.setViewportSize({ width, height: 720 });
    const { y } = await page.locator(ROW).first().boundingBox();
    assert(y <= maxTop, `at a width of ${width}, the keys begin at ${y}`);
  }
  const bar = page.locator(`${ROW} .share`).first();
  assert.match(await bar.evaluate((cell) => getComputedStyle(cell).backgroundImage), /gradient/);
  assert.equal(await bar.evaluate((cell) => getComputedStyle(cell, "::after").content), "none");

  await page.getByRole("treeitem", { name: "db" }).click();
  await tab.sees("5432", "pre");
  assert.deepEqual(await tab.texts("pre span"), ['"host"', '"<b>db"', '"port"', "5432"]);
  const colours = await page.$$eval("pre, pre span", (all) => all.map((each) => getComputedStyle(each).color));
  assert.equal(new Set(colours).size, 4, "punctuation, names, strings and numbers differ");

  // A refresh updates values and opens a new prefix, but not one that the user has closed.
  await page.getByRole("treeitem", { name: "jobs/" }).click();
  await server.put("leader", "bob");
  await server.put("/new/key", "fresh");
  for (const value of ["bob", "fresh"]) await tab.sees(value, ".preview");
  await tab.sees("revision 6", "header");
  await tab.sees("jobs/", "[aria-expanded=false]");
});

scenario("previews show only text, and read no secret or large value", {}, async ({ tab, page, server }) => {
  const cases = [
    ["/registry/secrets/a/b", '{"data":{"password":"aGk="}}', "secret"],
    ["binary", Buffer.from([0xff, 0]), "binary"],
    ["ciphertext", "k8s:enc:aescbc:v1:key1:abc", "encrypted"],
    ["empty", "", "empty"],
    ["large", "x".repeat(1_500_000), "too large to preview"],
    ["large in bytes", "日".repeat(1400), "too large to preview"],
    ["long", "💀".repeat(200), `${"💀".repeat(120)}…`],
    ["markup", "<img src=x>\n\u202e", String.raw`<img src=x>↵\xe2\x80\xae`],
    ["pod", "k8s\0\n\x09\n\x02v1\x12\x03Pod", "Kubernetes object"],
  ];
  for (const [key, value] of cases) await server.put(key, value);
  const reads = recordReads(page);
  await tab.open();
  const expected = cases.map(([, , shown]) => shown);
  for (const shown of expected) await tab.sees(shown, ".preview");
  assert.deepEqual(await tab.texts(".preview"), expected);
  assert.deepEqual(reads.sort(), ["binary", "ciphertext", "empty", "long", "markup", "pod"]);
});

scenario("a large prefix stays closed, and only visible rows are read", {}, async ({ tab, page, server }) => {
  await server.fill(100, (number) => [`a/${100 + number}`, `value ${number}`]);
  await server.put("deep/".repeat(100), "x");
  const reads = recordReads(page);
  await tab.open();
  await tab.sees("a/", "[aria-expanded=false]");
  assert.equal(await page.locator("[aria-expanded=true]").count(), 15);
  await page.getByRole("treeitem", { name: "a/" }).click();
  await tab.sees("value 10", ".preview");
  await page.locator(ROW, { hasText: /^199/ }).focus();
  await tab.sees("value 99", ".preview");
  assert(reads.length < 50, `${reads.length} values were read`);
});

scenario("a preview does not read a value that has just grown", {}, async ({ tab, page, server }) => {
  await server.put("key", "small");
  async function growFirst(route) {
    await server.put("key", "x".repeat(100_000));
    await route.continue();
  }
  await page.route("**/api/KV.Range", growFirst, { times: 1 });
  const [response] = await Promise.all([page.waitForResponse("**/api/KV.Range"), tab.open()]);
  assert((await response.body()).length < 1000);
});

scenario("previews need only read access to the prefix", { isSecure: true }, async ({ tab, page, server }) => {
  await server.addUser("ann", { "/a/": "READ" });
  await server.put("/a/key", "hers");
  await server.put("/b/key", "theirs");
  const reads = recordReads(page);
  await tab.open("", "ann");
  await tab.use("/a/", "link");
  await tab.sees("hers", ".preview");
  await tab.sees("stele-1", "header");
  assert.deepEqual(reads, ["/a/key"]);
});
