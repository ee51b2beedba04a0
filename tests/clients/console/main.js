// The browser tests of the console: tests/clients/run.sh console

import { after, describe } from "node:test";
import { browser } from "./browser.js";

describe("console", async () => {
  after(() => browser.close());
  for (const part of ["overview", "keys", "history", "kubernetes", "conflicts", "cluster", "access", "tour"])
    await import(`./${part}.js`);
});
