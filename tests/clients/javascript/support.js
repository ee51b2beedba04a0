// Shared functions of the Node programs: counting steps, waiting, and restarting the server.
"use strict";

const { execSync } = require("node:child_process");
const { setTimeout: sleep } = require("node:timers/promises");

// Timeout for a program or a single wait on a busy machine.
const PATIENCE_MS = 240_000;

/** Ends a program that hangs. */
function watchdog() {
  setTimeout(() => {
    console.error("the program's time is up");
    process.exit(1);
  }, PATIENCE_MS).unref();
}

/** Runs all steps in order and prints their results. */
async function counted(name, steps) {
  const entries = Object.entries(steps);
  try {
    for (const [step, run] of entries) {
      const remark = await run();
      console.log(`ok ${step}${remark ? `: ${remark}` : ""}`);
    }
    console.log(`${name}: ${entries.length} of ${entries.length} passed`);
  } catch (error) {
    console.error("not as etcd does it:", error);
    process.exitCode = 1;
  }
}

/** Retries until it succeeds, for example during a restart. */
async function until(attempt) {
  const deadline = Date.now() + PATIENCE_MS / 2;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await sleep(50);
    }
  }
}

/** Restarts the server gracefully and waits until it serves. */
function restart() {
  execSync(process.env.STELE_RESTART, { stdio: ["ignore", "ignore", "inherit"] });
}

module.exports = { counted, restart, until, watchdog };
