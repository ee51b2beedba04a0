// What a user with access to some prefixes is told and offered.

import assert from "node:assert/strict";
import { scenario } from "./browser.js";

const secure = { isSecure: true };
const DENIAL = "You may not read all keys with this prefix.";

for (const [view, text] of Object.entries({ keys: "Compare revisions", history: "1 difference", live: "Watching" })) {
  scenario(`#${view} leads a user to the prefixes that they may read`, secure, async ({ tab, page, server }) => {
    await server.addUser("ann", { "/a/": "READ" });
    await server.put("/a/key", "hers");
    await tab.open(view, "ann");
    await tab.sees(DENIAL);
    await tab.seesNo("[aria-busy]");
    assert.deepEqual(await tab.texts(".problem:not(:empty)"), [DENIAL]);
    await tab.use("/a/", "link");
    await tab.sees(text);
    assert(page.url().includes(`#${view}?prefix=/a/`));
  });
}

scenario("a refused search and a refused list of leases say why", secure, async ({ tab, page, server }) => {
  await server.addUser("ann", { "/a/": "READ" });
  await server.call("lease/grant", { ID: 7, TTL: 1000 });
  await server.put("/b/key", "", 7);
  await tab.open("keys", "ann");
  await page.getByLabel("Search").fill("key");
  await Promise.all([page.waitForResponse("**/api/Console.Search"), tab.use("Find")]);
  await tab.sees(DENIAL, ".card:not([aria-busy])");
  assert.doesNotMatch(await page.innerText("main"), /Searching/);
  await tab.use("Leases", "link");
  await tab.sees("you need read access to all keys that have a lease");
});

scenario("only the writes that a user's roles allow are offered", secure, async ({ tab, page, server }) => {
  await server.addUser("ann", { "/a/": "READ", "/a/own/": "READWRITE" });
  await server.put("/a/other/key", "old");
  const other = await server.put("/a/other/key", "new");
  const own = await server.put("/a/own/key", "hers");
  const offered = () => page.getByRole("button", { name: /New key|Edit|Delete|Undo|Use this/ }).allTextContents();
  for (const [address, sign, expected] of [
    ["keys?prefix=/a/other/", "/a/other/Keys1", []],
    ["keys?prefix=/a/", "/a/Keys2", ["New key"]],
    ["keys?prefix=/a/own/", "/a/own/Keys1", ["New key", "Delete all"]],
    ["keys?prefix=/a/&key=/a/own/key", "Version1", ["New key", "Edit", "Delete"]],
    [`history?prefix=/a/&to=${other}`, "+ new", []],
    [`history?prefix=/a/&to=${own}`, "+ hers", [`Undo revision ${own}`]],
    ["keys?prefix=/a/&key=/a/other/key", "Version2", []],
  ]) {
    await tab.open(address, "ann");
    await tab.sees(sign, "main");
    assert.deepEqual(await offered(), expected, address);
  }
  await tab.expand(`Revision ${other - 1}`);
  await tab.sees("Changes of this revision below /a/", "a");
  assert.deepEqual(await offered(), []);
});

scenario("Cluster follows the loss of the root role", secure, async ({ tab, server }) => {
  await server.addUser("ann");
  await server.call("auth/user/grant", { user: "ann", role: "root" });
  await tab.open("cluster", "ann");
  await tab.sees("Download snapshot");
  await server.call("auth/user/revoke", { name: "ann", role: "root" });
  await tab.sees("need the root role");
  await tab.sees("Healthy");
});

scenario("a denial says when it was given", secure, async ({ tab, server }) => {
  await server.addUser("ann");
  await tab.open("keys?key=a", "ann");
  await tab.sees(/Your permissionsAs of \d/, ".card");
  await tab.sees(/You may not read this key.As of \d/, ".detail");
});
