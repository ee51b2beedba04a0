// A view that is not current looks so, where the user is looking, and recovers by itself.

import assert from "node:assert/strict";
import { scenario } from "./browser.js";
import { base64 } from "./server.js";

const NOTICE = "[role=alert]";

scenario("Cluster knows no state while its member is down", {}, async ({ tab, page, server }) => {
  await page.setViewportSize({ width: 360, height: 400 });
  await tab.open("cluster");
  await tab.sees("stele-1 (this member)leaderreachable", "tr");
  await page.getByRole("group", { name: "Members" }).scrollIntoViewIfNeeded();
  await server.kill();
  await tab.sees("stele-1unknownunknown", "tr");
  await tab.sees("Not up to date", "main > [role=alert]");
  await tab.seesInWindow("Not up to date", NOTICE);
  assert.doesNotMatch(await page.innerText("main"), /Healthy|reachable|leader/);
  await tab.checkAccessibility();

  await server.start();
  await tab.sees("Healthy");
  await tab.seesNo(NOTICE, "Not up to date");
});

scenario("a view without refreshes is marked while the member stalls", {}, async ({ tab, page, server }) => {
  const background = () => page.$eval(".card", (card) => getComputedStyle(card).backgroundImage);
  await tab.open("leases");
  await tab.sees("0 leases");
  server.process.kill("SIGSTOP");
  await tab.seesInWindow("The server does not answer.", NOTICE);
  assert.match(await background(), /gradient/);

  server.process.kill("SIGCONT");
  await tab.seesNo(NOTICE, "Not up to date");
  assert.equal(await background(), "none");
});

scenario("Keys loads by itself when the quorum returns", { size: 2 }, async ({ tab, server, members }) => {
  await server.put("key", "content");
  await members[1].kill();
  await tab.open("keys");
  await tab.sees("etcdserver:", `.card ${NOTICE}`);
  await members[1].start();
  await tab.sees("content", ".preview");
  await tab.sees("All keys", "h2");
});

scenario("each view that was opened during an outage loads by itself", {}, async ({ tab, page, server }) => {
  await server.put("key", "content");
  await tab.open("keys");
  await tab.sees("All keys", "h2");
  for (const [address, text] of [
    ["keys?key=key", "Versions"],
    ["history", "1 difference"],
    ["live", "Watching"],
    ["conflicts", "0 failed"],
    ["cluster", "Healthy"],
    ["leases", "0 leases"],
    ["users", "Roles"],
  ]) {
    // The view's script cannot be loaded either.
    await page.context().setOffline(true);
    await tab.open(address);
    await tab.sees("", `main > .stack:not([aria-busy]) > ${NOTICE}`);
    await page.context().setOffline(false);
    await tab.sees(text, "main");
  }
});

scenario("a call that never ends is given up and repeated", {}, async ({ tab, page }) => {
  await page.clock.install();
  await page.route("**/api/Auth.UserList", () => {}, { times: 1 });
  await Promise.all([page.waitForRequest("**/api/Auth.UserList"), tab.open("users")]);
  await page.clock.fastForward("01:01");
  await tab.sees("Roles");
});

scenario("a view says when it was read, and its tab reads it again", {}, async ({ tab, server }) => {
  await tab.open("users");
  await tab.sees("Roles");
  await server.addUser("ann");
  await tab.use("Users", "link");
  await tab.sees("annann", "tr");
  await tab.sees(/As of \d/, ".card");
});

scenario("a failed snapshot does not say that it is being received", {}, async ({ tab, page }) => {
  await tab.open("cluster");
  await page.route("**/api/Maintenance.Snapshot", (route) => route.abort());
  await tab.use("Download snapshot");
  await tab.sees("The server cannot be reached.");
  assert.doesNotMatch(await page.innerText("main"), /Receiving/);
  await tab.sees("no file was saved", "[role=status]");
});

scenario("Live starts again when the store has been wiped", {}, async ({ tab, server }) => {
  await server.fill(5, () => ["key", ""], 1);
  await tab.open("live");
  await tab.sees("Watching");
  await tab.sees("revision 6", "header");
  await server.wipe();
  await tab.sees("The store has been wiped", NOTICE);
  await tab.sees("Watching", "main > :not([aria-busy]) [role=status]");
  await server.put("fresh", "");
  await tab.sees("fresh", "tr");
});

scenario("a dialog writes nothing to a store that has been wiped", {}, async ({ tab, page, server }) => {
  await server.put("key", "old store");
  await server.put("other", "");
  await tab.open("keys?key=key");
  await tab.sees("revision 3", "header");
  await tab.use("Edit");
  // Stops the polls, so that Save is the first to meet the new store.
  await page.evaluate(() => Object.defineProperty(document, "hidden", { value: true }));
  await server.wipe();
  await server.put("key", "new store");
  await tab.use("Save");
  await tab.seesNo("dialog");
  assert.equal((await server.get("key")).value, base64("new store"));
  await tab.sees("new store", "pre");
});

scenario("Live replaces a connection that has been silent for a minute", {}, async ({ tab, page, server }) => {
  await page.clock.install();
  await page.route("**/api/Watch.Watch", () => {}, { times: 1 });
  await Promise.all([page.waitForRequest("**/api/Watch.Watch"), tab.open("live")]);
  await server.put("missed", "");
  await page.clock.fastForward("01:01");
  await tab.sees("missed", "tr");

  await Promise.all([page.waitForRequest("**/api/Watch.Watch"), page.clock.fastForward("01:01")]);
  await server.put("later", "");
  await tab.sees("later", "tr");
  assert.deepEqual(await tab.texts("tbody tr"), ["3createdlater", "2createdmissed"]);
});

scenario("a tab that returns from the background says how old it is", {}, async ({ tab, page, server }) => {
  await page.clock.install({ time: new Date(2030, 11, 31, 12) });
  await tab.open("users");
  await tab.sees("Roles");
  await tab.sees("stele-1", "header");
  await page.evaluate(() => Object.defineProperty(document, "hidden", { value: true, configurable: true }));
  server.process.kill("SIGSTOP");
  await page.clock.pauseAt(new Date(2031, 0, 1, 12));
  await page.evaluate(() => {
    delete document.hidden;
    document.dispatchEvent(new Event("visibilitychange"));
  });
  await tab.sees(/Not up to date since .*2030/, NOTICE);
  await tab.sees(/As of .*2030/, ".time");
  server.process.kill("SIGCONT");
  await page.clock.resume();
  await tab.seesNo(NOTICE, "Not up to date");
});
