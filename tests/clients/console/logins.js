// A change of user leaves nothing of the former one on the page.

import assert from "node:assert/strict";
import { scenario } from "./browser.js";
import { base64, certificate, PASSWORD } from "./server.js";

const secure = { isSecure: true };

/** Every key name, value and input of the former user contains this word. */
const PRIVATE = "payroll";

async function openPrivateKey({ tab, server }, user = "root") {
  await server.addUser("bob", { "/bob/": "READWRITE" });
  await server.put(`/${PRIVATE}/key`, `${PRIVATE} value`);
  await tab.open(`keys?prefix=/${PRIVATE}/&key=/${PRIVATE}/key`, user);
  await tab.sees(PRIVATE, ".preview");
  await tab.sees(PRIVATE, "pre");
}

/** Changing a password ends the user's tokens. */
async function expireRoot(server) {
  await server.call("auth/user/changepw", { name: "root", password: PASSWORD });
  server.token = await server.login("root");
}

async function assertNothingPrivate(page) {
  const everything = await page.evaluate(() => {
    const typed = [...document.querySelectorAll("input, textarea")].map((input) => input.value);
    return [location.href, document.documentElement.outerHTML, ...typed].join(" ");
  });
  assert(!everything.includes(PRIVATE), `the page at ${page.url()} still has data of the former user`);
}

scenario("after an expired login, another user gets nothing of the former", secure, async ({ tab, page, server }) => {
  await openPrivateKey({ tab, server });
  await tab.use("Edit");
  await tab.type("Value", `${PRIVATE} draft`);
  await expireRoot(server);
  await tab.sees("Your session has expired.");
  await assertNothingPrivate(page);

  await tab.signIn("bob");
  await tab.sees("bob", "header");
  await tab.sees("Your permissions");
  await assertNothingPrivate(page);
  assert.equal(await page.locator("dialog").count(), 0);
});

scenario("after an expired login, Cancel leaves nothing", secure, async ({ tab, page, server }) => {
  await openPrivateKey({ tab, server });
  await expireRoot(server);
  await tab.sees("Your session has expired.");
  await tab.use("Cancel");
  await tab.sees("Sign in to continue.");
  await assertNothingPrivate(page);
  await tab.checkAccessibility();

  await tab.use("Sign in");
  await tab.signIn("root");
  await tab.sees(PRIVATE, "pre");
});

scenario("a refused write is repeated only for the user who made it", secure, async ({ tab, page, server }) => {
  await server.addUser("bob", { "/bob/": "READWRITE" });
  await server.put("/bob/key", "old");
  await tab.open("keys?key=/bob/key");
  for (const [value, user] of [
    ["saved", "root"],
    ["dropped", "bob"],
  ]) {
    await tab.use("Edit");
    await tab.type("Value", value);
    await page.route("**/api/KV.Txn", (route) => expireRoot(server).then(() => route.continue()), { times: 1 });
    await tab.use("Save");
    await tab.sees("Your session has expired.");
    await tab.signIn(user);
    await tab.seesNo("dialog");
    await tab.sees(user, "header");
    if (user === "root") await tab.sees("Version2", ".detail:not([aria-busy]) dl");
  }
  assert.equal((await server.get("/bob/key")).value, base64("saved"));
});

scenario("a watch ends with its login, and resumes for the same user", secure, async ({ tab, page, server }) => {
  await tab.open("live");
  await tab.sees("Watching");
  const ended = page.waitForEvent("requestfailed", (request) => request.url().endsWith("Watch.Watch"));
  await Promise.all([ended, expireRoot(server)]);
  await tab.sees("Your session has expired.");
  await server.put("meanwhile", "");
  await tab.signIn("root");
  await tab.sees("meanwhile", "tr");
});

// Any file serves as the secret. A JWT stops working for keys when a user or a role changes.
const withJwt = { ...secure, flags: [`--auth-token=jwt,sign-method=HS256,priv-key=${certificate("server")}`] };
scenario("a watch with an outdated JWT asks for the password", withJwt, async ({ tab, server }) => {
  await tab.open("cluster");
  await tab.sees("Healthy");
  await server.addUser("bob");
  await tab.use("Live", "link");
  await tab.sees("Your session has expired.");
  await tab.signIn("root");
  await tab.sees("Watching");
});

scenario("after Sign out, neither the address nor Back shows a key", secure, async ({ tab, page, server }) => {
  await openPrivateKey({ tab, server });
  for (const [view, text] of Object.entries({ History: "1 difference", Live: "Watching" })) {
    await tab.use(view, "link");
    await tab.sees(text);
  }
  await tab.use("Sign out");
  await tab.sees("Sign in to stele");
  await assertNothingPrivate(page);

  await page.goBack();
  await page.waitForURL(/#history$/);
  await tab.signIn("bob");
  await tab.sees("bob", "header");
  await page.goBack();
  await page.waitForURL(/#keys$/);
  await tab.sees("Open a prefix that you may read.");
  await assertNothingPrivate(page);
});

scenario("after a reload, the address returns only for its user", secure, async ({ tab, page, server }) => {
  await openPrivateKey({ tab, server });
  await page.reload();
  await tab.sees("Sign in to stele");
  await assertNothingPrivate(page);
  await tab.signIn("root");
  await tab.sees(PRIVATE, "pre");
  assert(page.url().includes(PRIVATE));
});

const flags = ["--client-cert-auth", `--trusted-ca-file=${certificate("users-ca")}`];
const certified = { ...secure, flags, certified: "ann" };
scenario("a password replaces the page of a certificate's user", certified, async ({ tab, page, server }) => {
  await server.addUser("ann", { [`/${PRIVATE}/`]: "READ" });
  await openPrivateKey({ tab, server }, "");
  await page.reload();
  await tab.sees(PRIVATE, "pre");
  await tab.use("Sign in");
  await tab.use("Cancel");
  await tab.sees(PRIVATE, "pre");

  await tab.use("Sign in");
  await tab.signIn("bob");
  await tab.sees("bob", "header");
  await assertNothingPrivate(page);
});

scenario("typing that an expired login interrupts is not sent as a name", secure, async ({ tab, page, server }) => {
  await openPrivateKey({ tab, server });
  await tab.use("Edit");
  await tab.type("Value", "password=");
  await expireRoot(server);
  await tab.sees("Your session has expired.");
  await page.keyboard.type(`${PRIVATE}\n`);
  await assertNothingPrivate(page);
  await tab.checkAccessibility();
});

scenario("the browser's history does not hold the text of a search", {}, async ({ tab, page }) => {
  await tab.open("keys");
  await page.getByLabel("Search").fill(PRIVATE);
  await tab.use("Find");
  await tab.sees("Found 0");
  assert(!(await page.evaluate(() => JSON.stringify(history.state))).includes(PRIVATE));
});

scenario("the header forgets the user when authentication is turned off", secure, async ({ tab, server }) => {
  await tab.open("cluster");
  await tab.sees("Sign out", "header");
  await server.call("auth/disable");
  await tab.seesNo("header", "Sign out");
  await tab.sees("Healthy");
});
