// Versions, differences, restoring, and live changes.

import assert from "node:assert/strict";
import { inBothSetups, scenario } from "./browser.js";
import { base64, below } from "./server.js";

inBothSetups("the sliders compare any two kept revisions", {}, async ({ tab, page, server }) => {
  await server.put("/a/text", "one\ntwo\nthree\nfour");
  await server.call("kv/compaction", { revision: await server.put("/a/gone", "x") });
  await server.put("/a/text", "zero\none\nthree\nfour");
  await server.put("/other", "x");
  await server.call("kv/deleterange", { key: base64("/a/gone") });
  await server.put("/a/new", "x");
  await tab.open("history?prefix=/a/");
  await tab.sees("Revisions 3 to 7 are kept");
  await tab.sees("1 difference");
  await page.getByRole("slider", { name: "From" }).press("Home");
  await tab.sees("3 differences");
  assert.deepEqual(await tab.texts("summary"), ["deleted/a/gone", "created/a/new", "changed/a/text"]);
  await page.getByRole("slider", { name: "To" }).press("ArrowLeft");
  await tab.sees("2 differences");
  await tab.expand("/a/text");
  assert.equal(await page.textContent(".diff"), "+ zero\n  one\n- two\n  three\n  four");

  // The key's oldest version was put before the compacted revision, but can still be restored.
  await tab.use("/a/text", "link");
  await tab.expand("Revision 2");
  await tab.use("Use this value");
  await tab.use("Save");
  await tab.sees("Revision 8", "summary");
  assert.equal((await server.get("/a/text")).value, base64("one\ntwo\nthree\nfour"));
});

scenario("the list has the changes of the prefix, newest first", {}, async ({ tab, page, server }) => {
  await server.call("kv/compaction", { revision: await server.put("/a/compacted", "x") });
  await server.fill(25, (number) => [`/a/${number}`, "x"], 1);
  await server.call("kv/deleterange", below("/a/"));
  await server.put("/other", "x");
  await tab.open("history?prefix=/a/");
  await tab.sees("26 differences");
  await tab.sees("20 changes after revision 8.");
  assert.deepEqual((await tab.texts("li")).slice(0, 2), ["2826 deleted/a/0 and 25 more", "271 put/a/24"]);
  await tab.use("Show more");
  await tab.sees("26 changes in the kept history.");
  await page.locator("li button").last().press("Enter");
  await tab.sees("created/a/0", "summary");
  await tab.sees("31 put/a/0", "[aria-current=true]");
  await tab.checkAccessibility();
});

inBothSetups("a deleted prefix is restored, except for newer keys and leased keys", {}, async ({ tab, server }) => {
  await server.fill(1100, (number) => [`/a/${number}`, `value ${number}`]);
  await server.call("lease/grant", { ID: 7, TTL: 1000 });
  const revision = await server.put("/a/leased", "x", 7);
  const request_put = { key: base64("/created") };
  await server.call("kv/txn", { success: [{ request_delete_range: below("/a/") }, { request_put }] });
  await server.call("lease/revoke", { ID: 7 });
  await tab.open("keys?key=/a/5");
  await tab.expand("deleted");
  await tab.use("All changes of this revision", "link");
  await tab.use("Show more");
  await tab.sees("At least 200 differences");
  await server.put("/a/5", "newer");
  await tab.use(`Undo revision ${revision + 1}`);
  await tab.sees("puts back 1,101 keys and deletes 1 key created", "dialog");
  await tab.use("Undo");
  await tab.sees("Restored: 1,099 put back, 1 deleted, 1 skipped (leased), 1 skipped (changed again).");
  const values = await Promise.all(["/a/999", "/a/5", "/a/leased", "/created"].map((key) => server.get(key)));
  assert.deepEqual(
    values.map((kv) => kv && atob(kv.value)),
    ["value 999", "newer", undefined, undefined],
  );
});

scenario("the dialog counts the keys that a restore deletes", {}, async ({ tab, server }) => {
  await server.fill(3, (number) => [`/a/${number}`, "x"]);
  await server.put("/a/0", "y");
  await tab.open("history");
  await tab.sees("Undo revision 3", "button:not(.primary, .bad)");
  await tab.open("history?from=1");
  await tab.use("Undo revisions 2 to 3");
  await tab.sees("Undo revisions 2 to 3 for all keys?", "dialog");
  await tab.sees("puts back 0 keys and deletes 3 keys", "dialog");
});

inBothSetups("a watch counts every change and keeps the last hundred", {}, async ({ tab, page, server }) => {
  await tab.open("live?prefix=/a/");
  await tab.sees("Watching");
  await server.put("/other", "x");
  await server.fill(500, (number) => [`/a/${number}`, "x"]);
  await tab.sees("500 changes");
  await tab.use("Pause");
  await server.call("kv/deleterange", below("/a/"));
  await tab.sees("1,000 changes, 500 not shown yet");
  await tab.sees("created/a/499", "tr:first-child");
  await tab.use("Resume");
  await tab.sees("deleted/a/99", "tr:first-child");
  assert.equal(await page.locator("tbody tr").count(), 100);
});

scenario("a watch misses nothing when the server restarts", {}, async ({ tab, page, server }) => {
  await tab.open("live");
  await tab.sees("Watching");
  await server.put("before", "");
  await tab.sees("1 change");
  await page.context().setOffline(true);
  await server.kill();
  await server.start();
  await server.put("meanwhile", "");
  await page.context().setOffline(false);
  await tab.sees("meanwhile");
  assert.deepEqual(await tab.texts("tbody tr"), ["3createdmeanwhile", "2createdbefore"]);
});

scenario("a watch continues after a compaction, and says so", {}, async ({ tab, page, server }) => {
  await tab.open("live?prefix=/quiet/");
  await tab.sees("Watching");
  await page.context().setOffline(true);
  await server.kill();
  await server.start();
  await server.put("other", "");
  await server.call("kv/compaction", { revision: await server.put("other", "") });
  await page.context().setOffline(false);
  await server.put("/quiet/key", "");
  await tab.sees("Changes before revision 3 may be missing");
  await tab.sees("/quiet/key", "tr");
});

scenario("all changes of a revision include those outside the key's folder", {}, async ({ tab, server }) => {
  await server.fill(2, (number) => [["/m/a/x", "/m/b/y"][number], "x"]);
  await tab.open("keys?prefix=/m/a/&key=/m/a/x");
  await tab.expand("Revision 2");
  await tab.use("All changes of this revision", "link");
  await tab.sees("2 differences");

  await tab.open("history?prefix=/m/a/");
  await tab.sees("1 difference below /m/a/");
  await tab.use("Undo revision 2");
  await tab.sees("Keys outside /m/a/ stay as they are", "dialog");
});

scenario("another prefix opens at its own newest change", {}, async ({ tab, page, server }) => {
  for (const key of ["/a/key", "/b/key"]) await server.put(key, "x");
  await tab.open("history");
  await page.waitForURL(/to=3/);
  await tab.type("Prefix", "/a/");
  await tab.use("Open");
  await tab.sees("created/a/key", "summary");
  await tab.type("Prefix", "/c/");
  await tab.use("Open");
  await tab.sees("No change is selected.");
});

scenario("the address of a revision that cannot be read says why", {}, async ({ tab, server }) => {
  await server.fill(3, () => ["key", "x"], 1);
  await server.call("kv/compaction", { revision: 4 });
  for (const [place, text] of [
    ["from=2&to=3", "Revision 3 has been compacted. The oldest kept revision is 4."],
    ["from=4&to=9", "Revision 9 does not exist yet."],
    ["from=x", "must be a number"],
  ]) {
    await tab.open(`history?${place}`);
    await tab.sees(text, "[role=alert]");
  }
});

/** Deletes the keys `kept`, `leased` and `newer`, puts `newer` again, and undoes the deletion. */
async function undoDeletion(tab, server) {
  await server.call("lease/grant", { ID: 7, TTL: 1000 });
  await server.fill(2, (number) => [["/a/kept", "/a/newer"][number], "old"]);
  await server.put("/a/leased", "old", 7);
  await server.call("kv/deleterange", below("/a/"));
  await server.put("/a/newer", "new");
  await tab.open("history?to=4");
  await tab.use("Undo revision 4");
  await tab.use("Undo");
  await tab.sees("Restored: 1 put back, 1 skipped (leased), 1 skipped (changed again).");
}

scenario("an undo appears in the list of changes", {}, async ({ tab, server }) => {
  await undoDeletion(tab, server);
  await tab.sees("61 put/a/kept", "li");
  await tab.sees("Revisions 1 to 6 are kept");
  await tab.sees("43 deleted", "[aria-current=true]");
});

scenario("an undo names the keys that it skips", {}, async ({ tab, server }) => {
  await undoDeletion(tab, server);
  assert.deepEqual(await tab.texts(".lines > *"), ["leased /a/leased", "changed again /a/newer"]);
  await tab.checkAccessibility();
});

scenario("a repeated undo recognises its own work", {}, async ({ tab, server }) => {
  await undoDeletion(tab, server);
  await tab.use("Undo revision 4");
  await tab.use("Undo");
  await tab.sees("Restored: 0 put back, 1 already restored, 1 skipped (leased), 1 skipped (changed again).");
});

scenario("Live shows whole keys on a phone", {}, async ({ tab, page, server }) => {
  const key = "/registry/pods/kube-system/kube-controller-manager-control-plane-1";
  await page.setViewportSize({ width: 360, height: 720 });
  await tab.open("live");
  await tab.sees("Watching");
  await server.put(key, "x".repeat(100));
  const box = await page.getByRole("link", { name: key }).boundingBox();
  assert(box.x + box.width <= 360, `the key is at ${JSON.stringify(box)}`);
  await tab.checkAccessibility();
});

scenario("a compaction that a watch has seen is no gap when it connects again", {}, async ({ tab, page, server }) => {
  await tab.open("live?prefix=/quiet/");
  await tab.sees("Watching");
  await server.put("other", "");
  // The page shows no progress, so wait until it parses the message.
  await page.evaluate(() => {
    const { parse } = JSON;
    JSON.parse = (text) => {
      globalThis.hasProgress ||= text.includes('"revision":"3"');
      return parse(text);
    };
  });
  await server.call("kv/compaction", { revision: await server.put("other", "") });
  await page.waitForFunction(() => globalThis.hasProgress);
  await server.kill();
  await server.start();
  await server.put("/quiet/key", "");
  await tab.sees("/quiet/key", "tr");
  assert.doesNotMatch(await page.innerText("main"), /may be missing/);
});

scenario("a revision that is compacted while History is open says so", {}, async ({ tab, page, server }) => {
  await server.fill(4, (number) => ["key", `${number}`], 1);
  await tab.open("history");
  await tab.sees("1 difference");
  await server.call("kv/compaction", { revision: 4 });
  await page.locator(".changes button").nth(2).press("Enter");
  await tab.sees("Revision 3 has been compacted. The oldest kept revision is 4.", "[role=alert]");

  await tab.use("Refresh");
  await tab.sees("Revisions 4 to 5 are kept");
  await page.getByRole("spinbutton", { name: "To revision" }).fill("2");
  await page.keyboard.press("Enter");
  await tab.sees("Revision 2 has been compacted.", "[role=alert]");
});
