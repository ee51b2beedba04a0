// Runs the Node client etcd3 against one server, with common patterns for shared state. Exits with
// status 1 at the first difference from etcd.
//
//   STELE_ENDPOINT=127.0.0.1:2379 STELE_RESTART='command' node main.js
"use strict";

const assert = require("node:assert/strict");
const { Etcd3 } = require("etcd3");
const { counted, restart, until, watchdog } = require("./support.js");

const client = new Etcd3({ hosts: `http://${process.env.STELE_ENDPOINT ?? "127.0.0.1:2379"}` });

const steps = {
  // Each increment is written only if no other client has changed the key since it was read.
  async "optimistic concurrency by mod_revision"() {
    const workers = 8, increments = 20;
    await client.put("counter").value(0);
    const results = await Promise.all(Array.from({ length: workers }, async () => {
      let refused = 0;
      for (let done = 0; done < increments; ) {
        const [kv] = (await client.get("counter").exec()).kvs;
        const next = Number(kv.value) + 1;
        const written = await client
          .if("counter", "Mod", "==", kv.mod_revision)
          .then(client.put("counter").value(next))
          .commit();
        written.succeeded ? done++ : refused++;
      }
      return refused;
    }));
    assert.equal(await client.get("counter").number(), workers * increments);
    return `${results.reduce((sum, refused) => sum + refused)} of the writes refused and tried again`;
  },

  async "ascending order"() {
    for (const name of ["m", "a", "z", "ab", "b"]) await client.put(`order/${name}`).value(name);
    await client.delete().key("order/a");
    await client.put("order/a").value("again");
    assert.deepEqual(await client.getAll().prefix("order/").keys(), ["a", "ab", "b", "m", "z"].map((name) => `order/${name}`));
    assert.deepEqual(await client.getAll().prefix("order/").limit(2).keys(), ["order/a", "order/ab"]);
  },

  // The client resumes after a restart, without lost or duplicate events.
  async "a watch goes on after a restart"() {
    const first = await client.put("watch/0").value(0);
    const watcher = await client.watch().prefix("watch/").startRevision(first.header.revision).create();
    const seen = [];
    watcher.on("put", (kv) => seen.push(Number(kv.value)));
    for (let i = 1; i < 10; i++) await client.put(`watch/${i}`).value(i);
    restart();
    for (let i = 10; i < 20; i++) await until(() => client.put(`watch/${i}`).value(i));
    await until(() => assert.equal(seen.length, 20));
    assert.deepEqual(seen, Array.from({ length: 20 }, (_, i) => i));
    await watcher.cancel();
  },

  async "leases"() {
    const ttl = 5;
    const kept = client.lease(ttl);
    await kept.put("lease/kept").value(1);
    const deletions = [];
    const watcher = await client.watch().prefix("lease/").only("delete").create();
    watcher.on("delete", (kv) => deletions.push(kv.key.toString()));
    const began = Date.now();
    const left = client.lease(ttl, { autoKeepAlive: false });
    await left.put("lease/left").value(1);
    await until(() => assert.deepEqual(deletions, ["lease/left"]));
    assert.ok(Date.now() - began >= ttl * 1000, "a lease ended before its time");
    assert.equal(await client.get("lease/kept").string(), "1");
    await kept.revoke();
    await until(() => assert.deepEqual(deletions, ["lease/left", "lease/kept"]));
    await watcher.cancel();
  },
};

watchdog();
counted("javascript client (etcd3)", steps).finally(() => client.close());
