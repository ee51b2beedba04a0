// The probe in Node; ../failover/calls.py says what a probe does.
//
// grpc-js ignores the service config's health check. With --watch-health, the probe does that work
// itself, as docs/use/three-members.md advises.
const { readFileSync } = require("node:fs");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");

const files = ["etcdserverpb/rpc.proto", "grpc/health/v1/health.proto"];
const api = grpc.loadPackageDefinition(loader.loadSync(files, { includeDirs: ["proto"], enums: String }));

function connect(Service, addresses) {
  return new Service(`ipv4:${addresses}`, grpc.credentials.createInsecure(), {
    "grpc.service_config": readFileSync("proto/service-config.json", "utf8"),
    "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": 2_000,
  });
}

// Returns a member whose `isServing` follows its health service.
function watchMember(address) {
  const member = { kv: connect(api.etcdserverpb.KV, address), isServing: false };
  const health = connect(api.grpc.health.v1.Health, address);
  function watch() {
    const stream = health.Watch({ service: "" });
    stream.on("data", ({ status }) => {
      member.isServing = status === "SERVING";
    });
    stream.on("error", () => {}); // "status" follows.
    stream.on("status", () => {
      member.isServing = false;
      setTimeout(watch, 200);
    });
  }
  watch();
  return member;
}

const [addresses, option] = process.argv.slice(2);
const anyMember = connect(api.etcdserverpb.KV, addresses);
const members = option === "--watch-health" ? addresses.split(",").map(watchMember) : [];

setInterval(() => {
  const kv = members.find((member) => member.isServing)?.kv ?? anyMember;
  for (const method of ["Range", "Put"]) {
    const began = Date.now();
    const metadata = new grpc.Metadata({ waitForReady: true });
    kv[method]({ key: Buffer.from("node") }, metadata, { deadline: began + 3_000 }, (error) => {
      console.log(`call ${began} ${error?.code ?? 0}`);
    });
  }
}, 100);
