// Starts nodes for a test, and runs commands against them.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

export const run = promisify(execFile);
const binary = process.env.PRKDB_BIN;

/** Starts a node that ends with the test `t`. With `secured`, commands act as the admin. `prepare` can run commands before the start. */
export async function start(t, { secured = false, args = [], http = "127.0.0.1:0", prepare = async (_) => {} } = {}) {
  const cwd = mkdtempSync(join(tmpdir(), "prkdb-http-"));
  const env = { HOME: cwd, PRKDB_DISK_LOW_PERCENT: "0", PRKDB_TIMEOUT: "100s", ...(secured && { PRKDB_CLUSTER_KEY: "cluster.key" }) };
  async function prkdb(line, input = "") {
    const running = run(binary, Array.isArray(line) ? line : line.split(" "), { cwd, env, maxBuffer: 2 ** 28 });
    running.child.stdin.on("error", () => {}).end(input);
    return (await running).stdout.trim();
  }
  if (secured) await prkdb("auth init");
  await prepare(prkdb);
  const serve = ["serve", "--listen", "127.0.0.1:0", "--http", http, "--data-dir", "data", "--log-level", "error", ...args];
  const child = spawn(binary, serve, { cwd, env, stdio: ["ignore", "pipe", "inherit"] });
  const ended = once(child, "exit");
  const stop = async (signal = "SIGKILL") => (child.kill(signal), (await ended)[0]);
  t.after(() => stop().then(() => rmSync(cwd, { recursive: true })));
  const [ready] = await Promise.race([once(createInterface(child.stdout), "line"), ended]);
  const [, grpc, port] = /grpc=(\S+) http=\S+:(\d+)/.exec(ready);
  const kafka = /kafka=(\S+)/.exec(ready)?.[1];
  env.PRKDB_SERVER = grpc;
  const url = `http://127.0.0.1:${port}`;
  const api = (path, options) => fetch(`${url}/v1/${path}`, options);
  const json = async (path, options) => (await api(path, options)).json();
  const append = (path, records) => api(`collections/${path}`, {
    method: "POST",
    headers: { "Content-Type": "application/x-ndjson" },
    body: records.map((record) => JSON.stringify(record)).join("\n"),
  });
  const signal = (name) => child.kill(name);
  return { url, grpc, kafka, cwd, pid: child.pid, prkdb, api, json, append, stop, signal };
}
