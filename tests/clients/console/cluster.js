// Members, alarms, slow requests, snapshots, leases, locks and users.

import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { inBothSetups, scenario } from "./browser.js";
import { base64 } from "./server.js";

inBothSetups("members are shown until the quorum is lost, and beyond", { size: 3 }, async ({ tab, members }) => {
  await tab.open("cluster");
  await tab.sees("Healthy");
  await tab.sees("leader", "td");
  await tab.sees(/stele-3(leader|follower)reachable0/, "tr");
  await members[2].kill();
  await tab.sees("Degraded");
  await tab.sees("stele-3followerunreachableunknown", "tr");
  await members[1].kill();
  await tab.sees("No quorum", "dd");
  await tab.use("Keys", "link");
  await tab.sees("No quorum: this member knows no leader", "[role=alert]");
});

scenario("a member that runs etcd is marked", { size: 3, hasEtcd: true }, async ({ tab }) => {
  await tab.open("cluster");
  await tab.sees(/stele-2.*reachable\d+stele/, "tr");
  await tab.sees(/stele-3.*reachableunknownetcd/, "tr");
});

// U+202E reverses the text after it.
const [RAW, ESCAPED] = ["\u202e", String.raw`\xe2\x80\xae`];
const oddNames = { isSecure: true, stem: `db${RAW}`, flags: [`--advertise-client-urls=unix:///run/${RAW}`] };
scenario("names and URLs are escaped like keys", oddNames, async ({ tab, page, server }) => {
  const user = `ann${RAW}`;
  await server.addUser(user);
  await server.call("auth/user/grant", { user, role: "root" });
  server.token = await server.login(user);
  const key = base64("key");
  const compare = [{ key, target: "VERSION", version: 1 }];
  await server.call("kv/txn", { compare, success: [{ request_put: { key } }] });
  const { header } = await server.call("maintenance/status");
  await server.call("maintenance/alarm", { action: "ACTIVATE", alarm: "NOSPACE", memberID: header.member_id });

  for (const [view, sign, texts] of [
    ["cluster", "reachable", [`NOSPACE on db${ESCAPED}-1`, `db${ESCAPED}-1 (this member)`, `/run/${ESCAPED}`]],
    ["conflicts", "expected version", [`UTC · ann${ESCAPED}`]],
    ["users", "everything", [`ann${ESCAPED}, root`]],
  ]) {
    await tab.open(view, user);
    await tab.sees(sign, "main");
    await tab.sees("db", ".member");
    assert(!(await page.content()).includes(RAW), `${view} shows an unescaped text`);
    for (const text of texts) await tab.sees(text, "main");
  }
  await tab.sees(`db${ESCAPED}-1`, "header");
  await tab.sees(`ann${ESCAPED}`, "header");
});

const withoutRepairs = ["--stele-scrub-period=1s", "--stele-max-repairs=0"];
scenario("a damaged member is marked", { size: 3, flags: withoutRepairs }, async ({ tab, page, members }) => {
  const value = randomBytes(600);
  await members[2].put("key", value);
  await tab.open("cluster");
  await tab.sees("Healthy");
  await members[2].damage(value);
  await tab.sees(/^Damaged$/, "dd");
  await tab.sees("stele-3followerdamaged", "tr");
  await tab.sees(/stele-2(leader|follower)reachable/, "tr");
  await page.goto(`${members[2].url}/console/#cluster`);
  await tab.sees("stele-3 (this member)followerdamaged", "tr");
  await tab.sees(/this member is damaged: .*\.sst/, "[role=alert]");
  await tab.checkAccessibility();
});

scenario("the charts follow the load", {}, async ({ tab, page, server }) => {
  await page.goto(server.url);
  await tab.use("Cluster", "link");
  await tab.sees("Size of the store");
  await server.fill(20, (number) => [`${number}`, randomBytes(100_000)], 1);
  await tab.sees(/Requests a second.*highest: [\d.]*[1-9]/, "figure");
  await tab.sees(/Mean latency.*highest: [\d.]+ ms/, "figure");
  await tab.sees(/Size of the store[\d.]+ MB/, "figure");
  assert.match(await page.locator("figure path").last().getAttribute("d"), /^M0 [\d.]+h0.*L100 0$/);
  await tab.checkAccessibility();
});

const quota = ["--quota-backend-bytes=50000000"];
inBothSetups("the first view shows the limit and an alarm", { flags: quota }, async ({ tab, server }) => {
  await tab.open();
  await tab.sees(/^Store: .*B of 50 MB \(0 %\); disk: .*B free$/, "p");
  const { header } = await server.call("maintenance/status");
  await server.call("maintenance/alarm", { action: "ACTIVATE", alarm: "NOSPACE", memberID: header.member_id });
  await tab.sees(`Alarm: NOSPACE on member ${BigInt(header.member_id).toString(16)}.`, "[role=alert]");
  await tab.checkAccessibility();
  await tab.use("Cluster", "link");
  await tab.sees("of 50 MB", "dd");
});

const withFaults = { flags: ["--stele-faults"] };
inBothSetups("the status bar lists the active fault rules", withFaults, async ({ tab, page, server }) => {
  await tab.open();
  await tab.sees("No rule is active", "[role=status]");
  await server.call("stele/fault/add", { action: "delay", prefix: btoa("/<b>"), milliseconds: 5, count: 1 });
  await tab.sees("delay: 5 ms, prefix /<b>, count 1", "[role=status]");
  assert.equal(await page.locator("[role=alert]:not(:empty)").count(), 0);
  await tab.checkAccessibility();
  await server.put("/<b>", "uses up the rule");
  await tab.sees("No rule is active", "[role=status]");
});

scenario("only root sees the fault rules", { ...withFaults, isSecure: true }, async ({ tab, server }) => {
  await server.addUser("ann", { "/ann/": "READ" });
  await tab.open("", "ann");
  await tab.sees("Only root can see the rules.", "[role=status]");
});

const flags = ["--warning-unary-request-duration=1ns"];
inBothSetups("alarms, slow requests and a snapshot", { flags }, async ({ tab, page, server }) => {
  await server.put("key", "x".repeat(200_000));
  const { header } = await server.call("maintenance/status");
  await server.call("maintenance/alarm", { action: "ACTIVATE", alarm: "NOSPACE", memberID: header.member_id });
  await tab.open("cluster");
  await tab.sees("NOSPACE on stele-1");
  await tab.sees(/KV\/Put.*127\.0\.0\.1.*OKordered and applied/, "tr");
  const [download] = await Promise.all([page.waitForEvent("download"), tab.use("Download snapshot")]);
  const file = readFileSync(await download.path());
  assert(file.length > 200_000);
  assert.deepEqual(file.subarray(-32), createHash("sha256").update(file.subarray(0, -32)).digest());
});

inBothSetups("leases, locks, elections, users and roles", {}, async ({ tab, page, server }) => {
  await Promise.all(
    Array.from({ length: 101 }, (_, index) => server.call("lease/grant", { ID: index + 1, TTL: 7200 })),
  );
  await server.call("lock/lock", { name: base64("/jobs"), lease: 0x2b });
  // Simulate a waiting client. Its key sorts before the lock holder's key.
  await server.put("/jobs/1a", "", 0x1a);
  await server.call("election/campaign", { name: base64("/primary"), lease: 3, value: base64("db-1") });
  await server.put("/no/lock", "", 101);
  await server.addUser("ann", { "/a/": "READWRITE" });
  await tab.open("leases");
  await tab.sees("holder");
  const queues = await tab.texts("[aria-label='Locks and elections'] tbody tr");
  assert.deepEqual(
    queues.map((text) => text.replace(/(1 h 5\d|2 h 0) min/, " TTL ")),
    ["/jobsholder2b TTL 2", "waiting, 1 of 11a3", "/primaryholder3 TTL 4db-1"],
  );
  await tab.use("Show more");
  await tab.sees(/^65\d h \d+ min2 h 0 min\/no\/lock$/, "tr");
  assert.equal(await page.locator("[aria-label=Leases] tbody tr").count(), 101);
  await tab.use("Users", "link");
  await tab.sees("annann", "tr");
  await tab.sees("annread and write prefix /a/", "tr");
});
