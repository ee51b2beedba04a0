// Like main.js, but with only grpc-js and the proto files, as in a language without an etcd client.
// Exits with status 1 at the first difference from etcd.
//
//   STELE_ENDPOINT=127.0.0.1:2379 STELE_PROTO=proto STELE_RESTART='command' node protoloader.js
"use strict";

const assert = require("node:assert/strict");
const { promisify } = require("node:util");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");
const { counted, restart, until, watchdog } = require("./support.js");

const definition = loader.loadSync("etcdserverpb/rpc.proto", {
  includeDirs: [process.env.STELE_PROTO ?? "proto"],
  keepCase: true,
  longs: String,
  enums: String,
  defaults: true,
  oneofs: true,
});
const { KV, Lease, Watch } = grpc.loadPackageDefinition(definition).etcdserverpb;
const endpoint = process.env.STELE_ENDPOINT ?? "127.0.0.1:2379";
const open = (Service) => new Service(endpoint, grpc.credentials.createInsecure());
const [kv, lease, watch] = [open(KV), open(Lease), open(Watch)];

const call = (client, method) => promisify(client[method].bind(client));
const range = call(kv, "Range"), put = call(kv, "Put"), txn = call(kv, "Txn"), grant = call(lease, "LeaseGrant");
const bytes = (text) => Buffer.from(String(text));
const prefix = (text) => {
  const end = bytes(text);
  end[end.length - 1]++;
  return { key: bytes(text), range_end: end };
};

// Watches a prefix from a revision. If the stream ends, resumes after the last event.
function follow(text, start, onEvent) {
  let next = BigInt(start), isClosed = false, stream;
  const connect = () => {
    stream = watch.Watch();
    stream.on("data", (response) => {
      for (const event of response.events) {
        next = BigInt(event.kv.mod_revision) + 1n;
        onEvent(event);
      }
    });
    stream.on("error", () => isClosed || setTimeout(connect, 50));
    stream.write({ create_request: { ...prefix(text), start_revision: String(next) } });
  };
  connect();
  return () => {
    isClosed = true;
    stream.cancel();
  };
}

const steps = {
  async "optimistic concurrency by mod_revision"() {
    const workers = 8, increments = 20, key = bytes("counter");
    await put({ key, value: bytes(0) });
    const results = await Promise.all(Array.from({ length: workers }, async () => {
      let refused = 0;
      for (let done = 0; done < increments; ) {
        const [found] = (await range({ key })).kvs;
        const { succeeded } = await txn({
          compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: found.mod_revision }],
          success: [{ request_put: { key, value: bytes(Number(found.value) + 1) } }],
        });
        succeeded ? done++ : refused++;
      }
      return refused;
    }));
    assert.equal(Number((await range({ key })).kvs[0].value), workers * increments);
    return `${results.reduce((sum, refused) => sum + refused)} of the writes refused and tried again`;
  },

  async "ascending order"() {
    for (const name of ["m", "a", "z", "ab", "b"]) await put({ key: bytes(`order/${name}`) });
    const all = await range(prefix("order/"));
    assert.deepEqual(all.kvs.map((found) => found.key.toString()), ["a", "ab", "b", "m", "z"].map((name) => `order/${name}`));
    const page = await range({ ...prefix("order/"), limit: 2 });
    assert.deepEqual([page.kvs.length, page.more, page.count], [2, true, "5"]);
  },

  async "a watch goes on after a restart"() {
    const seen = [];
    const first = await put({ key: bytes("watch/0"), value: bytes(0) });
    const close = follow("watch/", first.header.revision, (event) => seen.push(Number(event.kv.value)));
    for (let i = 1; i < 10; i++) await put({ key: bytes(`watch/${i}`), value: bytes(i) });
    restart();
    for (let i = 10; i < 20; i++) await until(() => put({ key: bytes(`watch/${i}`), value: bytes(i) }));
    await until(() => assert.equal(seen.length, 20));
    assert.deepEqual(seen, Array.from({ length: 20 }, (_, i) => i));
    close();
  },

  async "a lease takes its keys with it"() {
    const ttl = 5;
    const began = Date.now();
    const { ID } = await grant({ TTL: ttl });
    const written = await put({ key: bytes("lease/a"), value: bytes(1), lease: ID });
    const seen = [];
    const close = follow("lease/", written.header.revision, (event) => seen.push(event.type));
    await until(() => assert.deepEqual(seen, ["PUT", "DELETE"]));
    assert.ok(Date.now() - began >= ttl * 1000, "a lease ended before its time");
    close();
  },
};

watchdog();
counted("javascript client (grpc-js, proto-loader)", steps).finally(() => {
  for (const client of [kv, lease, watch]) client.close();
});
