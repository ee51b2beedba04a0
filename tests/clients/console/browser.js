// Runs a test with its own servers and its own tab of a shared Chromium.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { test } from "node:test";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { certificate, createCluster, PASSWORD } from "./server.js";

/** Generous, because the machine may be busy. */
const TIMEOUT_MILLISECONDS = 60_000;

export const browser = await chromium.launch({
  executablePath: String(execSync("command -v chromium")).trim(),
  args: ["--disable-gpu"],
});

/**
 * Takes the options of `createCluster`. In addition, `options.certified` names the user whose
 * certificate the browser presents. `options.isSecure` turns on TLS and authentication.
 */
export function scenario(name, options, body) {
  test(name, async () => {
    const members = createCluster(options);
    const viewport = { width: 1200, height: 720 };
    const file = options.certified && certificate(options.certified);
    const clientCertificates = file && [{ origin: members[0].url, certPath: file, keyPath: file }];
    const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport, clientCertificates });
    try {
      await Promise.all(members.map((member) => member.start()));
      const [server] = members;
      if (options.isSecure) await server.enableAuth();
      const tab = new Tab(await context.newPage(), server);
      await body({ tab, page: tab.page, server, members }).catch(async (error) => {
        console.error(`The page shows:\n${(await tab.page.innerText("body")).slice(0, 2000)}\n${tab.errors}`);
        throw error;
      });
      assert.deepEqual(tab.errors, []);
    } finally {
      await context.close();
      await Promise.all(members.map((member) => member.remove()));
    }
  });
}

/** Runs a scenario twice: on a plain server, and on one with TLS and authentication. */
export function inBothSetups(name, options, body) {
  scenario(`${name} (plain)`, options, body);
  scenario(`${name} (TLS, users)`, { ...options, isSecure: true }, body);
}

class Tab {
  /** Uncaught exceptions and violations of the content security policy. */
  errors = [];

  constructor(page, server) {
    this.page = page;
    this.server = server;
    page.setDefaultTimeout(TIMEOUT_MILLISECONDS);
    page.on("pageerror", (error) => this.errors.push(error.message));
    page.on("console", (line) => line.text().includes("Content Security Policy") && this.errors.push(line.text()));
  }

  /** Opens a view. The first call also signs in, unless `user` is empty. */
  async open(address = "", user = this.server.token && "root") {
    const isFirst = this.page.url() === "about:blank";
    await this.page.goto(`${this.server.url}/console/#${address}`);
    if (isFirst && user) await this.signIn(user);
  }

  async signIn(user, password = PASSWORD) {
    await this.type("User", user);
    await this.type("Password", password);
    await this.page.keyboard.press("Enter");
  }

  /**
   * Activates a control by keyboard, so every test also shows that its steps need no mouse. Waits
   * while the control is disabled, because the press would be ignored.
   */
  async use(name, role = "button") {
    const scope = this.page.locator("body, dialog").last();
    const control = scope.getByRole(role, { name, exact: true, disabled: false });
    await control.press(role === "checkbox" ? "Space" : "Enter");
  }

  expand(hasText) {
    return this.page.locator("summary", { hasText }).press("Enter");
  }

  type(name, text) {
    return this.page.getByRole("textbox", { name, exact: true }).fill(text);
  }

  /** Waits for a visible element that contains the text. */
  sees(hasText, selector = "body") {
    return this.page.locator(selector).filter({ hasText, visible: true }).first().waitFor();
  }

  /** Waits until no element matches. */
  seesNo(selector, hasText) {
    return this.page.locator(selector, { hasText }).first().waitFor({ state: "detached" });
  }

  /** Waits until the element is inside the window, with nothing drawn over it. */
  async seesInWindow(hasText, selector) {
    const element = this.page.locator(selector).filter({ hasText, visible: true }).first();
    const isOnTop = (element) => {
      const { x, y, width, height } = element.getBoundingClientRect();
      return element.contains(document.elementFromPoint(x + width / 2, y + height / 2));
    };
    await this.page.waitForFunction(isOnTop, await element.elementHandle());
  }

  texts(selector) {
    return this.page.locator(selector).allTextContents();
  }

  /** Runs all of axe's rules in the light theme, and the contrast rule in the dark theme. */
  async checkAccessibility() {
    const { page } = this;
    await page.locator("body:not(:has(dialog)) [aria-busy]").first().waitFor({ state: "hidden" });
    if (await page.evaluate(() => !globalThis.axe)) await page.evaluate(axe.source);
    for (const [colorScheme, runOnly] of [["dark", "color-contrast"], ["light"]]) {
      await page.emulateMedia({ colorScheme });
      const run = async (runOnly) => (await globalThis.axe.run({ runOnly, resultTypes: ["violations"] })).violations;
      const violations = await page.evaluate(run, runOnly);
      assert.deepEqual(
        violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}: ${nodes[0].failureSummary}`),
        [],
      );
    }
  }
}
