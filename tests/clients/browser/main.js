// Opens page.js in a headless Chromium and waits for its report.
//
//   node main.js DIRECTORY        where node_modules and descriptors.bin are
//
// STELE_ENDPOINT names the server. The page is served from another port, so its requests are
// cross-origin. With STELE_CA it uses TLS and logs in as root with STELE_PASSWORD.
import { spawn } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

// A generous timeout, so that a hung browser does not hang the tests.
const PATIENCE_MS = 120_000;

const work = process.argv[2];
const endpoint = process.env.STELE_ENDPOINT ?? "127.0.0.1:2379";
const isSecure = "STELE_CA" in process.env;
const query = new URLSearchParams({
  server: `${isSecure ? "https" : "http"}://${endpoint}`,
  password: isSecure ? process.env.STELE_PASSWORD : "",
});
const { buildSync } = createRequire(join(work, "package.json"))("esbuild");
const script = buildSync({
  entryPoints: [fileURLToPath(new URL("page.js", import.meta.url))],
  bundle: true,
  format: "esm",
  nodePaths: [join(work, "node_modules")],
  write: false,
}).outputFiles[0].contents;
const files = {
  "/": ["text/html", `<!doctype html><script type="module" src="/page.js"></script>`],
  "/page.js": ["text/javascript", script],
  "/descriptors.bin": ["application/octet-stream", readFileSync(join(work, "descriptors.bin"))],
};

/** Serves the page; resolves with what it reports. */
function served(onListening) {
  return new Promise((resolve) => {
    const server = createServer(async (request, response) => {
      const path = request.url.split("?")[0];
      if (path === "/report") {
        const pieces = await request.toArray();
        response.end();
        server.close();
        resolve(JSON.parse(Buffer.concat(pieces)));
        return;
      }
      const [type, body] = files[path] ?? ["text/plain", ""];
      response.writeHead(path in files ? 200 : 404, { "content-type": type });
      response.end(body);
    });
    server.listen(0, "127.0.0.1", () => onListening(server.address().port));
  });
}

const profile = mkdtempSync(join(tmpdir(), "stele-browser-"));
let browser;
const report = await new Promise((resolve, reject) => {
  const timer = setTimeout(() => reject(new Error("the page does not report")), PATIENCE_MS);
  served((port) => {
    const url = `http://127.0.0.1:${port}/?${query}`;
    const options = ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"];
    // Ignore certificate errors, because Chromium has no CA file to which we could add our CA.
    if (isSecure) options.push("--ignore-certificate-errors");
    browser = spawn("chromium", [...options, `--user-data-dir=${profile}`, url], { stdio: "ignore", detached: true });
    browser.on("error", reject);
  }).then((report) => {
    clearTimeout(timer);
    resolve(report);
  }, reject);
}).finally(() => {
  // Kill the whole process group, since a browser has many processes.
  if (browser?.pid) process.kill(-browser.pid, "SIGKILL");
  rmSync(profile, { recursive: true, force: true, maxRetries: 10 });
});
let hasFailed = false;
for (const [step, outcome] of Object.entries(report)) {
  console.log(outcome === "ok" ? `ok ${step}` : `FAILED ${step}: ${outcome}`);
  hasFailed ||= outcome !== "ok";
}
process.exit(hasFailed ? 1 : 0);
