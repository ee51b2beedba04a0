// Puts, lists and watches over each of the three protocols that browsers can use. The server has
// another origin, so this also tests CORS.
import { createFileRegistry, fromBinary } from "@bufbuild/protobuf";
import { FileDescriptorSetSchema } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError, createClient } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";

const { server, password } = Object.fromEntries(new URL(location.href).searchParams);
const bytes = (text) => new TextEncoder().encode(text);
const text = (bytes) => new TextDecoder().decode(bytes);

function equal(found, expected) {
  const [left, right] = [found, expected].map((value) => JSON.stringify(value));
  if (left !== right) throw new Error(`${left} should be ${right}`);
}

/** The headers that authenticate a request. */
const user = {};

async function login() {
  if (!password) return;
  const body = JSON.stringify({ name: "root", password });
  const answer = await fetch(`${server}/v3/auth/authenticate`, { method: "POST", body });
  user.authorization = (await answer.json()).token;
}

/** Creates gRPC-Web clients for the services in the descriptors. */
async function services() {
  const answer = await fetch("/descriptors.bin");
  const set = fromBinary(FileDescriptorSetSchema, new Uint8Array(await answer.arrayBuffer()));
  // Browsers cannot stream requests, but a watch needs only one request.
  const methods = set.file.flatMap((file) => file.service.flatMap((service) => service.method));
  methods.find((method) => method.name === "Watch").clientStreaming = false;
  const registry = createFileRegistry(set);
  const signed = (next) => (request) => {
    for (const [name, value] of Object.entries(user)) request.header.set(name, value);
    return next(request);
  };
  const transport = createGrpcWebTransport({ baseUrl: server, interceptors: [signed] });
  const client = (name) => createClient(registry.getService(`etcdserverpb.${name}`), transport);
  return { kv: client("KV"), watch: client("Watch") };
}

async function grpcWeb() {
  const { kv, watch } = await services();
  await kv.put({ key: bytes("web/1"), value: bytes("one") });
  const { header } = await kv.put({ key: bytes("web/2"), value: bytes("two") });
  const list = await kv.range({ key: bytes("web/"), rangeEnd: bytes("web0") });
  equal(list.kvs.map((each) => [text(each.key), text(each.value)]), [["web/1", "one"], ["web/2", "two"]]);
  const request = { case: "createRequest", value: { key: bytes("web/2"), startRevision: header.revision } };
  for await (const response of watch.watch({ requestUnion: request })) {
    if (response.events.length === 0) continue;
    equal(text(response.events[0].kv.value), "two");
    break;
  }
  try {
    await kv.range({});
  } catch (error) {
    equal([ConnectError.from(error).code, error.rawMessage], [Code.InvalidArgument, "etcdserver: key is not provided"]);
    return;
  }
  throw new Error("a range without a key is no error");
}

async function gateway() {
  const post = async (path, body) => {
    const headers = { "content-type": "application/json", ...user };
    const answer = await fetch(server + path, { method: "POST", headers, body: JSON.stringify(body) });
    return answer;
  };
  const put = await (await post("/v3/kv/put", { key: btoa("json/1"), value: btoa("one") })).json();
  const list = await (await post("/v3/kv/range", { key: btoa("json/"), range_end: btoa("json0") })).json();
  equal(list.kvs.map((each) => [atob(each.key), atob(each.value)]), [["json/1", "one"]]);
  const create_request = { key: btoa("json/1"), start_revision: put.header.revision };
  const lines = (await post("/v3/watch", { create_request })).body.pipeThrough(new TextDecoderStream());
  let seen = "";
  for await (const piece of lines) {
    seen += piece;
    if (seen.split("\n").length === 3) break;
  }
  const [created, changed] = seen.split("\n", 2).map((line) => JSON.parse(line).result);
  equal([created.created, atob(changed.events[0].kv.value)], [true, "one"]);
  const refused = await post("/v3/kv/range", {});
  equal([refused.status, (await refused.json()).message], [400, "etcdserver: key is not provided"]);
}

async function webSocket() {
  const socket = new WebSocket(`${server.replace("http", "ws")}/v3/watch`, ["Bearer", user.authorization ?? "a.1"]);
  const messages = [];
  let wake;
  socket.onmessage = (message) => wake(messages.push(JSON.parse(message.data).result));
  socket.onerror = () => wake("error");
  const next = () => new Promise((resolve) => (wake = resolve));
  const opened = new Promise((resolve) => (socket.onopen = resolve));
  await opened;
  const created = next();
  socket.send(JSON.stringify({ create_request: { key: btoa("socket") } }));
  await created;
  equal([socket.protocol, messages[0].created], ["Bearer", true]);
  const changed = next();
  const body = JSON.stringify({ key: btoa("socket") });
  await fetch(`${server}/v3/kv/put`, { method: "POST", headers: user, body });
  await changed;
  equal(atob(messages[1].events[0].kv.key), "socket");
  socket.close();
}

const report = {};
for (const step of [login, grpcWeb, gateway, webSocket]) {
  try {
    await step();
    report[step.name] = "ok";
  } catch (error) {
    report[step.name] = `${error}\n${error.stack}`;
  }
}
await fetch("/report", { method: "POST", body: JSON.stringify(report) });
