// Edits that need a second decision, and writes whose reply is lost.

import assert from "node:assert/strict";
import { scenario } from "./browser.js";
import { base64 } from "./server.js";

async function startEdit(tab, key, value) {
  await tab.open(`keys?key=${key}`);
  await tab.use("Edit");
  await tab.type("Value", value);
}

/** Presses Save again, as a slow double click does, and waits until the dialog has dealt with it. */
async function saveAgain(tab) {
  await tab.page.locator("dialog .problem").evaluate((warning) => warning.classList.add("first"));
  await tab.use("Save");
  await tab.seesNo(".first");
}

/** The server applies the next transaction, but its reply does not reach the page. */
function loseNextReply(page, meanwhile = () => {}) {
  async function lose(route) {
    await route.fetch();
    await meanwhile();
    await route.abort();
  }
  return page.route("**/api/KV.Txn", lose, { times: 1 });
}

scenario("only a button of its own saves broken JSON", {}, async ({ tab, server }) => {
  await server.put("a", '{"a":1}');
  await startEdit(tab, "a", '{"a":1,');
  await tab.use("Save");
  await tab.sees("no longer a JSON object");
  await saveAgain(tab);
  assert.equal((await server.get("a")).value, base64('{"a":1}'));
  await tab.use("Save anyway");
  await tab.sees("Version2", "dl");
  assert.equal((await server.get("a")).value, base64('{"a":1,'));
});

scenario("only a button of its own overwrites another change", {}, async ({ tab, server }) => {
  await server.put("a", "old");
  await startEdit(tab, "a", "mine");
  await server.put("a", "theirs");
  await tab.use("Save");
  await tab.sees("somebody has changed this key");
  await saveAgain(tab);
  assert.equal((await server.get("a")).value, base64("theirs"));
});

scenario("text that also parses as protobuf can be edited", {}, async ({ tab, server }) => {
  await server.put("a", `\n$${"f".repeat(36)}`);
  await startEdit(tab, "a", "\n$5");
  await tab.use("Save");
  await tab.sees("no longer valid as a protobuf message");
  await tab.use("Save anyway");
  await tab.sees("Version2", "dl");
  assert.equal((await server.get("a")).value, base64("\n$5"));
});

scenario("a key whose lease has ended is saved without one, on request", {}, async ({ tab, server }) => {
  await server.call("lease/grant", { ID: 7, TTL: 1000 });
  const revision = await server.put("a", "old", 7);
  await startEdit(tab, "a", "mine");
  await server.call("lease/revoke", { ID: 7 });
  await tab.use("Save");
  await tab.sees("the key's lease has ended", "dialog");
  await tab.checkAccessibility();
  await tab.use("Save without a lease");
  await tab.sees("mine", "pre");
  assert.equal((await server.get("a")).lease, undefined);

  // The same holds for an earlier version of a deleted key.
  await server.call("kv/deleterange", { key: base64("a") });
  await tab.sees("This key does not exist.");
  await tab.sees(`deletedRevision ${revision + 3}`, "summary");
  await tab.expand(`Revision ${revision}`);
  await tab.use("Use this value");
  await tab.use("Save");
  await tab.use("Save without a lease");
  await tab.sees("Version1", "dl");
  assert.equal((await server.get("a")).value, base64("old"));
});

scenario("after a lost reply, Save recognises the user's own write", {}, async ({ tab, page, server }) => {
  await server.put("a", "old");
  for (const [sent, repeated, version] of [
    ["first", "first", "2"],
    ["second", "second, improved", "4"],
  ]) {
    await startEdit(tab, "a", sent);
    await loseNextReply(page);
    await tab.use("Save");
    await tab.sees("The server cannot be reached.", "dialog");
    await tab.type("Value", repeated);
    await tab.use("Save");
    await tab.seesNo("dialog");
    await tab.sees(`Version${version}`, ".detail:not([aria-busy]) dl");
    const stored = await server.get("a");
    assert.deepEqual([stored.value, stored.version], [base64(repeated), version]);
  }
});

scenario("after a lost reply, Create and Delete can be repeated", {}, async ({ tab, page, server }) => {
  await tab.open("keys?prefix=a");
  for (const [opener, action, result] of [
    ["New key", "Create", "Version1"],
    ["Delete", "Delete", "This key does not exist."],
  ]) {
    await tab.use(opener);
    await tab.sees(action, "dialog");
    await loseNextReply(page);
    await tab.use(action);
    await tab.sees("The server cannot be reached.", "dialog");
    await tab.use(action);
    await tab.seesNo("dialog");
    await tab.sees(result, ".detail:not([aria-busy])");
  }
  assert.equal(await server.get("a"), undefined);
});

scenario("Back closes the dialog of the view that it leaves", {}, async ({ tab, page, server }) => {
  await server.put("a", "old");
  await tab.open("leases");
  await startEdit(tab, "a", "mine");
  await page.goBack();
  await tab.sees("0 leases");
  await tab.seesNo("dialog");
  assert.equal((await server.get("a")).value, base64("old"));
});

scenario("the second half of a double click confirms nothing", {}, async ({ tab, page, server }) => {
  await server.put("a", "old");
  await tab.open("keys?key=a");
  await tab.use("Delete");
  await page.locator("dialog button.bad").hover();
  await page.mouse.down({ clickCount: 2 });
  await page.mouse.up({ clickCount: 2 });
  assert.equal(await page.locator("dialog button:enabled").count(), 2);
  assert.equal((await server.get("a"))?.value, base64("old"));
  await page.locator("dialog button.bad").click();
  await tab.sees("This key does not exist.");
});

scenario("after a lost reply, Create asks before it creates a key twice", {}, async ({ tab, page, server }) => {
  for (const key of ["deleted", "compacted"]) {
    await tab.open(`keys?prefix=${key}`);
    await tab.sees(key, "h2");
    await tab.use("New key");
    await loseNextReply(page, async () => {
      const { header } = await server.call("kv/deleterange", { key: base64(key) });
      if (key === "compacted") await server.call("kv/compaction", { revision: header.revision, physical: true });
    });
    await tab.use("Create");
    await tab.sees("may or may not", "dialog");
    await tab.use("Create");
    await tab.sees("somebody may have deleted this key", "dialog");
    assert.equal(await server.get(key), undefined);
    await tab.use("Create it again");
    await tab.sees("Version1", "dl");
  }
});

scenario("a conflict after a lost reply does not hide the first attempt", {}, async ({ tab, page, server }) => {
  await server.put("a", "old");
  await startEdit(tab, "a", "mine");
  await loseNextReply(page, () => server.put("a", "theirs"));
  await tab.use("Save");
  await tab.sees("may or may not", "dialog");
  await tab.use("Save");
  await tab.sees("somebody has changed this key", "dialog");
  await tab.sees("Your earlier attempt may have been applied.", "dialog");
});

scenario("the value cannot be changed while it is being saved", {}, async ({ tab, page, server }) => {
  await server.put("a", "old");
  await startEdit(tab, "a", "mine");
  server.process.kill("SIGSTOP");
  await tab.use("Save");
  await page.locator("textarea").press("x");
  assert.equal(await page.inputValue("textarea"), "mine");
  server.process.kill("SIGCONT");
  await tab.sees("mine", "pre");
});
