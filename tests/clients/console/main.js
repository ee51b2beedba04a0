// The browser tests of the console: tests/clients/run.sh console

import { after, describe } from "node:test";
import { browser } from "./browser.js";

describe("console", async () => {
  after(() => browser.close());
  const views = ["overview", "keys", "edits", "history", "kubernetes", "conflicts", "cluster"];
  const users = ["access", "logins", "permissions", "other_sites"];
  for (const part of [...views, "outages", ...users, "tour"]) await import(`./${part}.js`);
});
