// Hot keys, conflicts, and the last change before each.

import assert from "node:assert/strict";
import { inBothSetups } from "./browser.js";
import { base64 } from "./server.js";

inBothSetups("a conflict shows the key's last change before the compare", {}, async ({ tab, page, server }) => {
  async function lose(name, mod_revision) {
    const key = base64(name);
    const request = { compare: [{ key, target: "MOD", mod_revision }], success: [{ request_put: { key } }] };
    assert(!(await server.call("kv/txn", request)).succeeded);
  }
  const seen = await server.put("/quota", "used: 1");
  const won = await server.put("/quota", "used: 2");
  await lose("/quota", seen);
  await server.put("/quota", "used: 3");
  const created = await server.put("/<b>job", "pending");
  await server.call("kv/deleterange", { key: base64("/<b>job") });
  await lose("/<b>job", created);
  await server.put("/<b>job", "again");
  await lose("/never", 2);

  await tab.open("conflicts");
  await tab.sees("3 failed and 0 succeeded");
  const titles = await tab.texts(".card > h2");
  assert.deepEqual(titles, ["Last conflicts of this member", "Hot keys of this member in the last minute"]);
  await tab.sees("1/quota", "[aria-label='Most failed compares'] tr");
  await tab.sees("3/quota", "[aria-label='Most writes'] tr");
  await tab.sees("39 B/quota", "[aria-label='Most bytes written'] tr");
  await tab.expand(`/quota: expected mod_revision = ${seen}, found ${won}`);
  await tab.sees(`Before this compare, the key was last written in revision ${won}.`);
  await tab.sees("used: 1", "del");
  await tab.sees("used: 2", "ins");
  await tab.expand("/<b>job");
  await tab.sees(`Before this compare, the key was deleted in revision ${created + 1}.`);
  await tab.sees("pending", "del");
  await tab.expand("/never");
  await tab.sees("The key did not exist.");
  await tab.checkAccessibility();
  assert.equal(await page.getByText("This server is for tests").count(), 0);

  await server.call("kv/compaction", { revision: created });
  await tab.open("conflicts?prefix=/q");
  await page.locator("summary", { hasText: "/never" }).waitFor({ state: "detached" });
  await tab.expand("/quota");
  await tab.sees("The key's last change before this compare has been compacted.");
});
