// Starts the binary named by STELE_SERVER, and calls it through the JSON gateway.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { gunzipSync } from "node:zlib";

export const repository = process.env.STELE_REPOSITORY;
export const certificate = (name) => join(repository, "tests/data/tls", `${name}.pem`);
export const base64 = (bytes) => Buffer.from(bytes).toString("base64");
export const PASSWORD = "secret";

/** The range of a prefix that ends with a slash. */
export const below = (prefix) => ({ key: base64(prefix), range_end: base64(`${prefix.slice(0, -1)}0`) });

/** The values of this kind that a real kube-apiserver wrote, with one character per byte. */
export function kubernetesObjects(kind) {
  const samples = JSON.parse(gunzipSync(readFileSync(join(repository, "benches/kubernetes/samples/samples.json.gz"))));
  return samples.filter((sample) => sample.kind === kind).map((sample) => atob(sample.value));
}

/**
 * Creates a cluster's members without starting them. `mode: null` omits `--stele-console`. With
 * `hasEtcd`, the last member runs the etcd in the path. The members' names begin with `stem`.
 */
export function createCluster({
  size = 1,
  mode = "write",
  isSecure = false,
  hasEtcd = false,
  stem = "stele",
  flags = [],
}) {
  const first = Number(execFileSync(join(repository, "scripts/free-ports.sh"), [`${3 * size}`]));
  const members = Array.from({ length: size }, (_, i) => new Server(`${stem}-${i + 1}`, first + 3 * i, isSecure));
  const cluster = members.map(({ name, peerUrl }) => `${name}=${peerUrl}`);
  for (const member of members) {
    member.flags.push(`--initial-cluster=${cluster}`, ...flags);
    if (hasEtcd && member === members.at(-1)) member.program = "etcd";
    else if (mode) member.flags.push(`--stele-console=${mode}`);
  }
  return members;
}

class Server {
  directory = mkdtempSync(join(tmpdir(), "stele-console-"));
  token = "";
  program = process.env.STELE_SERVER;

  /** The browser uses `url`. The test itself uses `plainUrl`, which never has TLS. */
  constructor(name, port, isSecure) {
    this.name = name;
    this.url = `${isSecure ? "https" : "http"}://127.0.0.1:${port}`;
    this.plainUrl = `http://127.0.0.1:${port + 1}`;
    this.peerUrl = `http://127.0.0.1:${port + 2}`;
    this.flags = [
      `--name=${name}`,
      `--data-dir=${this.directory}/data`,
      `--listen-client-urls=${this.url},${this.plainUrl}`,
      `--advertise-client-urls=${this.url}`,
      `--listen-peer-urls=${this.peerUrl}`,
      `--initial-advertise-peer-urls=${this.peerUrl}`,
      "--bcrypt-cost=4",
      ...(isSecure ? [`--cert-file=${certificate("server")}`, `--key-file=${certificate("server")}`] : []),
    ];
  }

  start() {
    this.process = spawn(this.program, this.flags, { stdio: ["ignore", "ignore", "pipe"] });
    this.exit = once(this.process, "close");
    let log = "";
    return new Promise((resolve, reject) => {
      this.process.stderr.on("data", (text) => {
        log = log.slice(-10_000) + text;
        if (log.includes("ready to serve client requests")) resolve();
      });
      this.exit.then(() => reject(new Error(`the server has exited:\n${log}`)), reject);
    });
  }

  async kill(signal = "SIGKILL") {
    this.process.kill(signal);
    await this.exit;
  }

  /** Flips a bit in a stored value, which must be incompressible. The restart writes it to a table. */
  async damage(value) {
    await this.kill("SIGTERM");
    await this.start();
    const tables = readdirSync(this.directory, { recursive: true }).filter((name) => name.endsWith(".sst"));
    for (const name of tables) {
      const bytes = readFileSync(join(this.directory, name));
      const offset = bytes.indexOf(value.subarray(100, 116));
      if (offset < 0) continue;
      bytes[offset] ^= 1;
      writeFileSync(join(this.directory, name), bytes, { flag: "r+" });
    }
  }

  /** Starts again with an empty store. */
  async wipe() {
    await this.kill();
    rmSync(join(this.directory, "data"), { recursive: true });
    await this.start();
  }

  async remove() {
    await this.kill();
    rmSync(this.directory, { recursive: true });
  }

  async call(path, request = {}) {
    const headers = this.token ? { authorization: this.token } : {};
    const response = await fetch(`${this.plainUrl}/v3/${path}`, {
      method: "POST",
      headers,
      body: JSON.stringify(request),
    });
    const body = await response.json();
    assert(response.ok, `${path}: ${body.message}`);
    return body;
  }

  /** Returns the revision. */
  async put(key, value, lease) {
    return Number((await this.call("kv/put", { key: base64(key), value: base64(value), lease })).header.revision);
  }

  /** Puts `count` keys. The callback `entry(i)` returns the i-th key and its value. */
  async fill(count, entry, perTransaction = 128) {
    for (let first = 0; first < count; first += perTransaction) {
      const success = Array.from({ length: Math.min(perTransaction, count - first) }, (_, offset) => {
        const [key, value] = entry(first + offset).map(base64);
        return { request_put: { key, value } };
      });
      await this.call("kv/txn", { success });
    }
  }

  async get(key) {
    return (await this.call("kv/range", { key: base64(key) })).kvs?.[0];
  }

  /** Adds a user, and a role with the same name. `permissions` maps prefixes to READ or READWRITE. */
  async addUser(name, permissions = {}) {
    await this.call("auth/user/add", { name, password: PASSWORD });
    await this.call("auth/role/add", { name });
    await this.call("auth/user/grant", { user: name, role: name });
    for (const [prefix, permType] of Object.entries(permissions)) {
      await this.call("auth/role/grant", { name, perm: { permType, ...below(prefix) } });
    }
  }

  async enableAuth() {
    await this.addUser("root");
    await this.call("auth/enable");
    this.token = await this.login("root");
  }

  async login(name) {
    return (await this.call("auth/authenticate", { name, password: PASSWORD })).token;
  }
}
