// Pages of other sites, which try every way that a browser has to read and write keys.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { chromium } from "playwright-core";
import { base64, certificate, createCluster, PASSWORD } from "./server.js";

const NOTHING = { read: [], written: [] };
const WITH_CERTIFICATES = ["--client-cert-auth", `--trusted-ca-file=${certificate("users-ca")}`];

/**
 * Runs `body` with a member that has a secret, a browser in which all names below `.test` lead to
 * loopback, and the port of a web server that serves an empty page.
 */
function withSite(name, { flags = () => [], isSecure = false, mode = null }, body) {
  test(name, async () => {
    const site = createServer((_, response) => response.end()).listen(0, "127.0.0.1");
    await once(site, "listening");
    const sitePort = site.address().port;
    const [server] = createCluster({ isSecure, mode, flags: flags(sitePort) });
    const args = ["--disable-gpu", "--host-resolver-rules=MAP *.test 127.0.0.1"];
    const executablePath = String(execSync("command -v chromium")).trim();
    const browser = await chromium.launch({ executablePath, args });
    try {
      await server.start();
      await server.put("secret", "hidden");
      const file = certificate("ann");
      const clientCertificates = isSecure ? [{ origin: server.url, certPath: file, keyPath: file }] : undefined;
      const page = await browser.newPage({ ignoreHTTPSErrors: true, clientCertificates });
      await body({ page, server, sitePort });
    } finally {
      site.close();
      await browser.close();
      await server.remove();
    }
  });
}

/** Runs in the page. Tries each way to put a key with that way's name, and returns the ways that read the secret. */
async function tryEveryWay(url) {
  const field = (tag, text) => [tag, text.length, ...new TextEncoder().encode(text)];
  const frame = (key) => new Uint8Array([0, 0, 0, 0, key.length + 2, ...field(10, key)]);
  const json = (key) => JSON.stringify({ key: btoa(key) });
  const post = async (path, type, body) =>
    (await fetch(url + path, { method: "POST", headers: { "content-type": type }, body })).text();
  const socket = (path, message) =>
    new Promise((resolve, reject) => {
      const connection = new WebSocket(url.replace("http", "ws") + path);
      connection.onopen = () => connection.send(message);
      connection.onmessage = (event) => resolve(event.data);
      connection.onclose = reject;
    });
  const ways = {
    gateway: (call, key) => post(`/v3/kv/${call.toLowerCase()}`, "text/plain", json(key)),
    socket: (call, key) => socket(`/v3/kv/${call.toLowerCase()}`, json(key)),
    web: (call, key) => post(`/etcdserverpb.KV/${call}`, "application/grpc-web+proto", frame(key)),
    native: (call, key) => post(`/etcdserverpb.KV/${call}`, "application/grpc", frame(key)),
    // This content type needs no preflight, and a TLS port takes it for gRPC.
    disguised: (call, key) => post(`/etcdserverpb.KV/${call}`, "text/plain; application/grpc", frame(key)),
  };

  const read = [];
  for (const [way, send] of Object.entries(ways)) {
    const [, answer] = await Promise.allSettled([send("Put", way), send("Range", "secret")]);
    const text = answer.value ?? "";
    if (text.includes("hidden") || text.includes(btoa("hidden"))) read.push(way);
  }
  return read;
}

/** Opens `address`, and returns the ways in which that page has read and written at `url`. */
async function access(page, server, address, url = server.url) {
  await page.goto(address);
  const read = await page.evaluate(tryEveryWay, url);
  const range = { key: base64("a"), range_end: base64("z"), prev_kv: true };
  const deleted = (await server.call("kv/deleterange", range)).prev_kvs.map(({ key }) => atob(key));
  await server.put("secret", "hidden");
  return { read, written: deleted.filter((key) => key !== "secret") };
}

const all = (...ways) => ({ read: ways, written: ways.toSorted() });
const rebound = (server) => server.url.replace("127.0.0.1", "rebound.test");

withSite("by default, only a page on loopback reads and writes", {}, async ({ page, server, sitePort }) => {
  assert.deepEqual(await access(page, server, `http://other.test:${sitePort}`), NOTHING);
  assert.deepEqual(await access(page, server, `${rebound(server)}/version`, rebound(server)), NOTHING);
  assert.deepEqual(await access(page, server, `http://localhost:${sitePort}`), all("gateway", "socket", "web"));
});

withSite(
  "a named origin reads and writes",
  { flags: (sitePort) => [`--cors=http://named.test:${sitePort}/`] },
  async ({ page, server, sitePort }) => {
    assert.deepEqual(await access(page, server, `http://other.test:${sitePort}`), NOTHING);
    assert.deepEqual(await access(page, server, `http://named.test:${sitePort}`), all("gateway", "socket", "web"));
  },
);

for (const more of ["", ",*", ",loopback"]) {
  withSite(
    `only a named origin may use a remembered certificate (--cors=NAMED${more})`,
    { isSecure: true, flags: (sitePort) => [...WITH_CERTIFICATES, `--cors=http://localhost:${sitePort}${more}`] },
    async ({ page, server, sitePort }) => {
      assert.deepEqual(await access(page, server, `http://127.0.0.1:${sitePort}`), NOTHING);
      const { read, written } = await access(page, server, `http://localhost:${sitePort}`);
      assert(read.includes("web") && written.includes("web"), `${read}; ${written}`);
    },
  );
}

withSite("a rebound page cannot read the raft log at the peer port", {}, async ({ page, server }) => {
  await page.goto(`${server.peerUrl.replace("127.0.0.1", "rebound.test")}/version`);
  const statusWith = (headers) =>
    page.evaluate(async (headers) => (await fetch("/raft/stream/message/1", { headers })).status, headers);
  assert.equal(await statusWith({}), 403);
  assert.equal(await statusWith({ "accept-language": "" }), 403);
});

withSite("with authentication, the console works under any host name", { mode: "read" }, async ({ page, server }) => {
  await server.enableAuth();
  await page.goto(`${server.url.replace("127.0.0.1", "db.test")}/console/#keys?key=secret`);
  await page.getByRole("textbox", { name: "User", exact: true }).fill("root");
  await page.getByRole("textbox", { name: "Password", exact: true }).fill(PASSWORD);
  await page.keyboard.press("Enter");
  await page.locator("pre", { hasText: "hidden" }).waitFor();
});

withSite("by default, a rebound page cannot call the console", { mode: "read" }, async ({ page, server }) => {
  await page.goto(`${rebound(server)}/version`);
  const options = { method: "POST", headers: { "stele-console": "1" }, body: "{}" };
  const call = async (options) => (await fetch("/console/api/Console.Session", options)).status;
  assert.equal(await page.evaluate(call, options), 403);

  await page.goto(`${rebound(server)}/console/#keys?key=secret`);
  await page.getByText("add the page's origin to --cors").first().waitFor();

  await page.goto(`${server.url}/console/#keys?key=secret`);
  await page.locator("pre", { hasText: "hidden" }).waitFor();
});
