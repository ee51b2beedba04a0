// The browser tests of the console: tests/clients/run.sh console

import { after, describe } from "node:test";
import { browser } from "./browser.js";

describe("console", async () => {
  after(() => browser.close());
  const views = ["overview", "keys", "edits", "history", "kubernetes", "conflicts", "cluster"];
  for (const part of [...views, "outages", "access", "logins", "permissions", "tour"]) await import(`./${part}.js`);
});
