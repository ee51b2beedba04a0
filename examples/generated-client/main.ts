// A demo of scheduler.ts: runs one copy of the scheduler, submits jobs, and prints their assignments.
// docs/use/clients.md has the commands that build it, and examples/README.md its variables.

import { randomUUID } from "node:crypto";
import { env } from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import type { KeyValue } from "./mvccpb/kv.js";
import { Client, createdAt, Scheduler } from "./scheduler.js";

// The demo fails if a job waits for this long.
const PATIENCE_MS = 120_000;

const client = new Client(env.STELE_ENDPOINT || "localhost:2379", env.STELE_USER, env.STELE_PASSWORD);
const name = env.STELE_SCHEDULER || "demo";
const scheduler = new Scheduler(client, name, seconds("STELE_TTL", "30"), chooseWorker);
const duration = seconds("STELE_SECONDS", "1");

const stop = new AbortController();
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => stop.abort());
if (duration > 0) void runJobs().then(() => stop.abort());
await scheduler.run(stop.signal).catch((error) => {
  if (!stop.signal.aborted) throw error;
});
// The streams that follow the members' health would keep Node running.
process.exit(0);

/** Passes the token on, so that a worker can refuse the orders of a former leader. */
function chooseWorker(job: KeyValue, token: bigint): Buffer {
  return Buffer.from(`worker-${job.modRevision % 3n}, token ${token}`);
}

async function runJobs(): Promise<void> {
  const end = performance.now() + duration * 1_000;
  while (performance.now() < end) await runJob(AbortSignal.timeout(PATIENCE_MS));
}

/** Submits a job, and waits for its assignment. */
async function runJob(signal: AbortSignal): Promise<void> {
  const job = randomUUID();
  const queued = Buffer.from(`${name}/queue/${job}`);
  const assigned = Buffer.from(`${name}/assigned/${job}`);

  // The compares make this write safe to repeat, even after the job has left the queue.
  const submit = {
    compare: [createdAt(queued, 0n), createdAt(assigned, 0n)],
    success: [{ requestPut: { key: queued } }],
  };
  await client.call("Txn", signal, ({ kv }, options) => kv.txn(submit, options));
  for (;;) {
    await sleep(100);
    const { kvs } = await client.call("Range", signal, ({ kv }, options) => kv.range({ key: assigned }, options));
    if (kvs.length > 0) return console.log(`job ${job}: ${kvs[0].value}`);
  }
}

function seconds(variable: string, otherwise: string): number {
  const text = env[variable] || otherwise;
  if (!/^\d+$/.test(text)) throw new Error(`${variable} is "${text}", but must be a whole number of seconds`);
  return Number(text);
}
