// Modes, logins, certificates and permissions.

import assert from "node:assert/strict";
import { inBothSetups, scenario } from "./browser.js";
import { base64, below, certificate, PASSWORD } from "./server.js";

const PUT = { success: [{ request_put: { key: base64("/a/written") } }] };

/** Calls the console's API without the page. Returns the status and the body as one text. */
async function call(server, method, request, token = server.token, extra = { "stele-console": "1" }) {
  const options = {
    method: "POST",
    body: JSON.stringify(request),
    headers: { ...extra, ...(token && { authorization: token }) },
  };
  const response = await fetch(`${server.plainUrl}/console/api/${method}`, options);
  return `${response.status} ${await response.text()}`;
}

scenario("the console and its service are off by default", { mode: null }, async ({ server }) => {
  assert.equal((await fetch(`${server.url}/console/`)).status, 404);
  assert.match(await call(server, "Console.Session", {}), /^404/);
  const grpc = { method: "POST", headers: { "content-type": "application/grpc-web" }, body: new Uint8Array(5) };
  const response = await fetch(`${server.url}/stele.console.Console/Session`, grpc);
  assert.equal(response.headers.get("grpc-status"), "12");
});

scenario("the console needs no gateway", { flags: ["--enable-grpc-gateway=false"] }, async ({ tab, page, server }) => {
  await page.goto(`${server.url}/console`);
  await tab.sees("No keys.", "p");
});

inBothSetups("read-only mode shows everything and refuses writes", { mode: "read" }, async ({ tab, page, server }) => {
  await server.put("/a/key", "content");
  for (const [address, text] of [
    ["keys", "Compare revisions"],
    ["keys?key=/a/key", "content"],
    ["history", "1 difference"],
    ["live", "Watching"],
    ["conflicts", "0 failed and 0 succeeded"],
    ["cluster", "Healthy"],
    ["leases", "0 leases"],
    ["users", "Roles"],
  ]) {
    await tab.open(address);
    await tab.sees(text);
    assert.equal(await page.getByRole("button", { name: /New key|Edit|Delete|Undo/ }).count(), 0);
    assert.deepEqual(await tab.texts(".problem:not(:empty)"), []);
  }
  await tab.sees("read-only", "header");
  const differences = { ...below("/a/"), from_revision: 1, to_revision: 2 };
  assert.match(await call(server, "KV.Txn", PUT), /^403 This console is read-only/);
  assert.match(await call(server, "Console.Restore", { differences }), /^403 This console is read-only/);
  assert.match(await call(server, "KV.DeleteRange", below("/a/")), /^404/);
  assert.equal((await server.call("maintenance/status")).header.revision, "2");
});

scenario("a page of another origin cannot call the console", {}, async ({ page, server }) => {
  // For the browser, the server's second port is a different origin.
  await page.goto(`${server.plainUrl}/version`);
  const send = (path, options) =>
    page.evaluate(
      async ([url, options]) => (await fetch(url, options)).status,
      [server.url + path, { method: "POST", ...options }],
    );
  const body = JSON.stringify(PUT);
  assert.equal(await send("/v3/maintenance/status", {}), 200, "a page on loopback may call the gateway");
  assert.equal(await send("/console/api/KV.Txn", { body }), 403);
  await assert.rejects(send("/console/api/KV.Txn", { body, headers: { "stele-console": "1" } }), /Failed to fetch/);
  for (const headers of [{}, { "stele-console": "1", "sec-fetch-site": "same-site" }]) {
    assert.match(await call(server, "KV.Txn", PUT, "", headers), /^403/);
  }
  assert.equal(await server.get("/a/written"), undefined);
});

scenario("every call of the console checks permissions", { isSecure: true }, async ({ server }) => {
  await server.addUser("ann", { "/a/": "READ" });
  await server.call("lease/grant", { ID: 7, TTL: 1000 });
  for (const key of ["/a/7", "/b/7"]) await server.put(key, "", 7);
  await server.put("/a/unleased", "");
  const token = await server.login("ann");
  const [own, other] = ["/a/", "/b/"].map((prefix) => ({ ...below(prefix), from_revision: 1, to_revision: 4 }));
  const [allowed, denied] = [/^200/, /^403.*permission denied/];
  for (const [method, request, expected] of [
    ["Session", {}, allowed],
    ["Health", {}, allowed],
    ["Search", own, allowed],
    ["Search", other, denied],
    ["Versions", own, allowed],
    ["Versions", other, denied],
    ["Changes", own, allowed],
    ["Changes", other, denied],
    ["Fields", {}, allowed],
    ["Differences", own, allowed],
    ["Differences", other, denied],
    ["Differences", { ...own, to_revision: 5 }, /^400.*future revision/],
    ["Restore", { differences: own }, denied],
    ["Leases", {}, denied],
    ["Locks", {}, new RegExp(`^200 {"names":\\["${base64("/a")}"]}$`)],
    ["SlowCalls", {}, denied],
  ]) {
    assert.match(await call(server, `Console.${method}`, request, token), expected, method);
    assert.match(await call(server, `Console.${method}`, request, ""), /user name is empty/, method);
  }
  assert.match(await call(server, "Console.Restore", {}), /^400.*from_revision/);
});

scenario(
  "a user finds their prefixes, and an expired token loses no input",
  { isSecure: true },
  async ({ tab, page, server }) => {
    await server.addUser("ann", { "/a/": "READWRITE" });
    await tab.open("", "");
    await tab.use("Cancel");
    await tab.sees("Sign in to continue.");
    await tab.use("Sign in");
    await tab.signIn("ann", "wrong");
    await tab.sees("authentication failed", "dialog");
    await tab.checkAccessibility();
    await tab.signIn("ann");
    await tab.use("/a/", "link");
    await tab.use("New key");
    await tab.type("Value", "typed");
    // Changing a password invalidates the user's tokens. The page notices this at its next refresh.
    await server.call("auth/user/changepw", { name: "ann", password: PASSWORD });
    await tab.sees("Your session has expired.");
    await tab.signIn("ann");
    await tab.use("Create");
    await tab.sees("typed", "pre");
    assert.deepEqual(await page.context().storageState(), { cookies: [], origins: [] });
    await tab.use("Sign out");
    await tab.sees("Sign in to stele");
  },
);

const flags = ["--client-cert-auth", `--trusted-ca-file=${certificate("users-ca")}`];
scenario(
  "a client certificate names the user",
  { isSecure: true, flags, certified: "ann" },
  async ({ tab, server }) => {
    await server.addUser("ann", { "/a/": "READ" });
    await server.put("/a/key", "content");
    await tab.open("keys?key=/a/key", "");
    await tab.sees("ann", "header");
    await tab.sees("content", "pre");
    await tab.sees("You may not read all keys with this prefix.");
  },
);
