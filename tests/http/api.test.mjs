// The HTTP API, through clients that are not ours. `tests/checks/http-check.sh` runs it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { test } from "node:test";

import { run, start } from "../console/nodes.js";

const EVENTS = { Accept: "text/event-stream" };
const numbered = (count, from = 0) => Array.from({ length: count }, (_, n) => ({ key: `k${from + n}`, value: `${from + n}` }));
const passes = (running) => running.catch((error) => assert.fail(error.stdout + error.stderr));

/** Reads so many events, and leaves the stream. */
async function events(response, count) {
  let text = "";
  const blocks = () => text.split("\n\n").slice(0, -1).filter((block) => block.includes("data: "));
  for await (const chunk of response.body.pipeThrough(new TextDecoderStream())) {
    text += chunk;
    if (blocks().length >= count) break;
  }
  const field = (block, name) => new RegExp(`^${name}: (.*)$`, "m").exec(block)?.[1];
  return blocks().slice(0, count).map((block) => ({ id: field(block, "id"), event: field(block, "event"), ...JSON.parse(field(block, "data")) }));
}

test("a follower answers every request of requests.jsonl, and goes on when the leader dies", async (t) => {
  const leader = await start(t);
  const node = await start(t, { args: ["--join", leader.grpc] });
  await start(t, { args: ["--join", leader.grpc] });
  t.diagnostic((await passes(run("python3", [join(import.meta.dirname, "run.py"), node.url]))).stdout.trim());
  const stream = await node.api("collections/default/records", { headers: EVENTS });
  assert.equal((await node.append("default/records", numbered(10))).status, 200);
  await leader.stop();
  assert.equal((await node.append("default/records", numbered(10, 10))).status, 200);
  assert.equal(new Set((await events(stream, 20)).map((event) => event.value)).size, 20);
});

test("schemathesis finds no answer that the description does not allow", async (t) => {
  const node = await start(t);
  const config = join(import.meta.dirname, "schemathesis.toml");
  const { stdout } = await passes(run("schemathesis", ["--config-file", config, "run", `${node.url}/v1/openapi.json`], { cwd: node.cwd }));
  t.diagnostic(/\d+ generated.*/.exec(stdout)?.[0] ?? stdout);
});

test("documents are those of the command line", async (t) => {
  const node = await start(t);
  await node.append("c/records?create=1", [...numbered(3), { key_b64: "/w==", value_b64: "/g==", headers: [["h", "1"]] }]);
  await node.prkdb("consume c --group g --commit-on-write --exit-at-end");
  for (const [path, line] of [
    ["collections", "collection list"],
    ["collections/c", "collection describe c"],
    ["collections/c/keys?ints=string", "scan -c c --json-int-strings"],
    ["collections/c/keys/k1", "get -c c k1 --with-meta"],
    ["collections/c/records", "consume c --exit-at-end"],
    ["groups", "consumer list"],
    ["groups/g", "consumer describe g"],
  ]) {
    const { next, members, ...document } = await node.json(path, { headers: { Accept: "application/json" } });
    assert.deepEqual(document, JSON.parse(await node.prkdb(`${line} -o json`)), path);
  }
});

test("pages and streams go on without a gap or a repeat", async (t) => {
  const node = await start(t);
  await node.append("default/records", numbered(50));
  const all = numbered(50).map((record) => record.key).sort();
  for (const query of ["records?", "keys?", "keys?reverse&prefix=k&"]) {
    const keys = [];
    for (let page = { next: "" }; page.next !== undefined && page.items?.length !== 0; ) {
      page = await node.json(`collections/default/${query}limit=7&after=${page.next}`);
      keys.push(...page.items.map((item) => item.key));
    }
    assert.deepEqual(keys.sort(), all, query);
  }
  for (const path of ["records", "keys"]) {
    const seen = [];
    while (seen.length < 50) {
      const headers = { ...EVENTS, "Last-Event-ID": seen.at(-1)?.id ?? "" };
      seen.push(...(await events(await node.api(`collections/default/${path}`, { headers }), 10)));
    }
    assert.deepEqual(seen.map((event) => event.key).sort(), all, path);
  }
  const { next } = await node.json("collections/default/records?from=latest");
  const waiting = node.json(`collections/default/records?after=${next}&wait=50s`);
  const watching = await node.api("collections/default/keys?prefix=k49", { headers: EVENTS });
  await node.prkdb("delete k49");
  assert.deepEqual((await waiting).items.map((item) => item.key), ["k49"]);
  assert.deepEqual((await events(watching, 2)).map((event) => event.event), ["put", "delete"]);
});

test("a busy partition does not fill every page", async (t) => {
  const node = await start(t);
  await node.append("c/records?create=3&partition=2", [{ value: "old" }]);
  await node.append("c/records?partition=0", Array(1000).fill({ value: "busy" }));
  let page = { items: [], next: "0:0" };
  while (!page.items.some((item) => item.value === "old")) page = await node.json(`collections/c/records?limit=10&after=${page.next}`);
  assert.doesNotMatch(page.next, /^0:1000,/);
});

test("a page fetches about as much as it returns, whatever the size of its records", async (t) => {
  const node = await start(t);
  const fetched = async () => Number(/^prkdb_fetch_bytes_total (\d+)/m.exec(await node.prkdb("metrics -o prometheus"))[1]);
  // Each append is a batch of 20 KB, so a page needs several fetches.
  for (let batch = 0; batch < 30; batch++) {
    await node.append("c/records?create=1", Array.from({ length: 10 }, (_, n) => ({ value: `${batch * 10 + n}`.padEnd(2000) })));
  }
  const page = await node.json("collections/c/records?limit=45&after=0:3");
  assert.deepEqual(page.items.map((item) => Number(item.value)), Array.from({ length: 45 }, (_, n) => n + 3));
  assert.equal(page.next, "0:48");
  const bytes = await fetched();
  assert.ok(bytes >= 90_000 && bytes < 200_000, `${bytes} bytes`);
});

test("printed records are appended to a collection with another partition count", async (t) => {
  const node = await start(t);
  await node.append("c/records?create=5", numbered(20));
  const lines = (await node.prkdb("consume c --exit-at-end -o ndjson")).trim().split("\n");
  assert.equal((await node.append("copy/records?create=2", lines.map((line) => JSON.parse(line)))).status, 200);
  assert.equal((await node.json("collections/copy/keys")).items.length, 20);
  await node.prkdb("collection create events --partitions 7 --no-index");
  assert.match((await (await node.append("events/records", lines.map((line) => JSON.parse(line)))).json()).error.message, /another partition/);
  assert.deepEqual((await node.json("collections/events/records")).items, []);
  assert.equal((await node.api("collections/c?confirm=c", { method: "DELETE", headers: { "If-Match": "*" } })).status, 200);
});

test("a reader finds new partitions, and is told if their records were removed", async (t) => {
  const node = await start(t);
  await node.prkdb("collection create c --partitions 1 --no-index");
  await node.prkdb("consume c --group g --commit-on-write --exit-at-end");
  const waiting = node.json("collections/c/records?after=0:0&wait=50s");
  await node.prkdb("collection alter c --partitions 3 --yes");
  await node.append("c/records?partition=2", [{ value: "first" }]);
  assert.equal((await waiting).next, "0:0,1:0,2:1");
  await node.prkdb("collection truncate c --before latest --drop-unread --yes");
  for (const query of ["after=0:0", "group=g"]) assert.equal((await node.api(`collections/c/records?${query}`)).status, 416);
  assert.equal((await node.api("collections/c/records?after=0:0&partition=0")).status, 200);
});

test("a bad line appends nothing, and a collection that was made again takes records", async (t) => {
  const node = await start(t);
  for (const [bad, status] of [[{ key: "", value: "v" }, 400], [{ value: "x".repeat(2 ** 20 + 1) }, 413], [{ value: "v", partition: 9 }, 404]]) {
    const response = await node.append("c/records?create=3", [...numbered(9), bad]);
    assert.equal(response.status, status);
    assert.match((await response.json()).error.message, /^line 10: /);
  }
  assert.deepEqual((await node.json("collections/c/records")).items, []);
  await node.append("c/records", numbered(9));
  await node.prkdb("collection drop c --confirm c");
  await node.prkdb("collection create c --partitions 5");
  assert.equal((await node.append("c/records", numbered(20))).status, 200);
  assert.equal((await node.json("collections/c/records")).items.length, 20);
});

test("JSON lines load as they do on the command line", async (t) => {
  const node = await start(t);
  const own = { _id: { $oid: "0001" }, name: "Cafe" };
  assert.match((await (await node.append("c/records?create=1", [own])).json()).error.message, /key_field/);
  assert.equal((await node.append("c/records?create=1&key_field=_id.$oid", [own])).status, 200);
  const rows = async (query) => (await node.json(`collections/c/keys${query}`, { headers: { Accept: "application/x-ndjson" } }));
  assert.equal((await node.append("copy/records?create=1", [await rows("")])).status, 200);
  assert.deepEqual(JSON.parse(await node.prkdb("get -c copy 0001")), own);
  assert.equal((await node.append("copy/records", [await rows("?preview=4")])).status, 400);
});

test("numbers of a collection that was made again are refused with its id", async (t) => {
  const [node, other] = [await start(t), await start(t)];
  const fill = (at) => at.append("c/records?create=1", numbered(3));
  const id = (await fill(node)).headers.get("Prkdb-Collection-Id");
  const headers = { "Prkdb-Collection-Id": id };
  const [event] = await events(await node.api("collections/c/records", { headers: EVENTS }), 1);
  assert.equal(event.id, `0:1@${id}`);
  const commit = (after) => ({ method: "POST", body: JSON.stringify({ collection: "c", after }) });
  const requests = [
    ["collections/c/records?after=0:1", { headers }],
    ["collections/c/records", { headers: { ...EVENTS, "Last-Event-ID": event.id } }],
    [`collections/c/records?after=${event.id}`, {}],
    ["collections/c/keys?from=k1", { headers }],
    ["collections/c/keys/k1", { method: "PUT", headers: { ...headers, "If-Match": '"1"' }, body: "new" }],
    ["collections/c/keys/k2", { method: "DELETE", headers }],
    ["groups/g/offsets", { ...commit("0:1"), headers }],
    ["groups/g/offsets", commit(event.id)],
    ["collections/c?confirm=c", { method: "DELETE", headers }],
  ];
  for (const [path, options] of requests) {
    const response = await node.api(path, options);
    assert.equal(response.status, 200, path);
    await response.body.cancel();
  }
  for (const at of [node, other]) {
    assert.notEqual((await fill(at)).headers.get("Prkdb-Collection-Id"), id);
    for (const [path, options] of requests) assert.equal((await at.api(path, options)).status, 412, path);
    assert.equal(await at.prkdb("scan -c c --count"), "3");
    assert.equal((await at.api("collections/c/records?after=0:1")).status, 200);
  }
});

test("a header that changes the meaning of a body is followed or refused", async (t) => {
  const node = await start(t);
  await node.prkdb("put k whole");
  for (const [headers, status] of [
    [{ "Content-Range": "bytes 3-4/5" }, 400],
    [{ "Content-Encoding": "gzip" }, 415],
    [{ "Content-Encoding": "identity, ZSTD" }, 415],
  ]) {
    for (const [method, path] of [["PUT", "default/keys/k"], ["POST", "default/records?key=k"], ["PUT", "new"]]) {
      assert.equal((await node.api(`collections/${path}`, { method, headers, body: "{}" })).status, status, path);
    }
  }
  assert.equal(await node.prkdb("get k"), "whole");
  const names = ["application/ndjson", "application/jsonl; charset=utf-8", "Application/X-JSONLines", "application/jsonlines"];
  for (const type of names) {
    const headers = { "Content-Type": type, "Content-Encoding": "identity" };
    const { items } = await node.json("collections/c/records?create=1", { method: "POST", headers, body: '{"value":"a"}\n{"value":"b"}\n' });
    assert.equal(items.length, 2, type);
  }
});

test("conditions, Accept and times are read by their grammar", async (t) => {
  const node = await start(t);
  const ask = (method, headers, key = "k") => node.api(`collections/default/keys/${key}`, { method, headers, body: method === "PUT" ? "v" : null });
  await ask("PUT");
  for (const [method, name, value, status, key] of [
    ["GET", "If-None-Match", "W/TAG", 304], ["GET", "If-None-Match", '"999", TAG', 304], ["GET", "If-None-Match", "*", 304],
    ["GET", "If-None-Match", '"999"', 200], ["GET", "If-Match", "*", 200], ["GET", "If-Match", '"999", "x"', 412],
    ["PUT", "If-Match", "*", 200], ["PUT", "If-Match", "*", 412, "none"], ["PUT", "If-Match", '"999", TAG', 200], ["PUT", "If-Match", "BARE", 200],
    ["PUT", "If-Match", '"999", W/TAG', 412], ["PUT", "If-Match", "W/TAG", 400], ["PUT", "If-Match", '"a b"', 400], ["PUT", "If-Match", "", 400],
    ["PUT", "If-None-Match", "W/TAG", 412], ["PUT", "If-None-Match", '"999"', 200],
    ["DELETE", "If-Match", "*", 412, "none"], ["DELETE", "If-Match", "*", 200],
  ]) {
    const tag = (await ask("HEAD")).headers.get("ETag");
    const response = await ask(method, { [name]: value.replace("TAG", tag).replace("BARE", JSON.parse(tag)) }, key);
    assert.equal(response.status, status, `${method} ${name}: ${value}`);
    if (status === 400 && value === "W/TAG") assert.match((await response.json()).error.message, /weak/);
  }
  await ask("PUT");
  const together = await Promise.all(Array.from({ length: 8 }, () => ask("PUT", { "If-Match": "*" })));
  assert.deepEqual(new Set(together.map((response) => response.status)), new Set([200]));

  for (const [path, Accept, type] of [
    ["records", "text/event-stream, */*", "event-stream"], ["records", "*/*;q=0.1, Text/Event-Stream; charset=utf-8", "event-stream"],
    ["records", "text/event-stream;q=0.5, application/json", "application/json"], ["records", "text/event-stream;q=0", "application/json"],
    ["keys", "application/json;q=0.9, application/x-ndjson", "ndjson"], ["keys/k", "application/json, */*;q=0.8", "application/json"],
    ["keys/k", "application/json, text/plain, */*", "octet-stream"], ["keys/k", "text/html, *; q=.2, */*; q=.2", "octet-stream"],
  ]) {
    const response = await node.api(`collections/default/${path}`, { headers: { Accept } });
    assert.ok(response.headers.get("Content-Type").includes(type), Accept);
    await response.body.cancel();
  }
  await node.append("timed/records?create=1", ["08:59", "09:00"].map((value) => ({ value, timestamp: `2024-01-15T${value}:00Z` })));
  assert.deepEqual((await node.json("collections/timed/records?from=2024-01-15T11:00:00+02:00")).items.map((item) => item.value), ["09:00"]);
});

test("a next that is passed as from is refused with an error that names after", async (t) => {
  const node = await start(t);
  await node.append("default/records", Array.from({ length: 40 }, (_, n) => ({ key: `k${n}`, value: "v" })));
  await node.append("t/records?create=1", Array.from({ length: 40 }, () => ({ value: "v" })));
  const refusal = async (path) => JSON.stringify((await node.json(`collections/${path}`)).error);
  assert.match(await refusal("t/records?from=0:10"), /'after'/);
  for (const time of ["00:10", "0:05", "0:59", "1:10"]) assert.equal(await refusal(`t/records?from=${time}`), undefined, time);
  assert.match((await node.json("collections/t/records?from=0:120")).error.message, /'after'/);
  await node.prkdb("reset-offset g --topic t --to-earliest --allow-new");
  assert.match((await node.json("groups/g/reset", { method: "POST", body: '{"collection": "t", "to": "0:10"}' })).error.message, /time of day/);
  const { next } = await node.json("collections/default/keys?limit=10");
  for (const name of ["from", "to"]) assert.match(await refusal(`default/keys?${name}=${next}`), /'after'/);
  assert.equal(await refusal("default/keys?from=c1.k"), undefined);
});

test("a connection takes the longest position, and outlives one that never speaks", async (t) => {
  const node = await start(t);
  const open = () => connect(new URL(node.url).port, "127.0.0.1").setEncoding("utf8");
  const ask = async (socket, query) => (socket.write(`HEAD /v1/collections/wide/records${query} HTTP/1.1\r\nHost: localhost\r\n\r\n`), (await once(socket, "data"))[0]);
  await node.prkdb("collection create wide --no-index --partitions 1024");
  const kept = open();
  t.after(() => kept.destroy());
  const after = Array.from({ length: 1024 }, (_, partition) => `${partition}:${"0".repeat(20)}`).join(",");
  assert.match(await ask(kept, `?${new URLSearchParams({ after })}`), /^HTTP\/1.1 200 [^]*keep-alive: timeout=75/);
  const slow = open();
  slow.write("GET /livez HT");
  await once(slow.resume(), "close");
  assert.equal(kept.readyState, "open");
  assert.match(await ask(kept, ""), /^HTTP\/1.1 200/);
});

test("a read is filtered by key and text, and stops before a position", async (t) => {
  const node = await start(t);
  await node.append("c/records?create=1", [...numbered(30), { key: "k7", value: "again", headers: [["trace", "x29x"]] }]);
  const values = async (query) => {
    const { items, next } = await node.json(`collections/c/records?${query}`);
    return [items.map((item) => item.value), next];
  };
  assert.deepEqual(await values("key=k7"), [["7", "again"], "0:31"]);
  assert.deepEqual(await values("contains=29"), [["29", "again"], "0:31"]);
  assert.deepEqual(await values("key=k2&contains=29"), [[], "0:31"]);
  assert.deepEqual(await values("contains=k2&after=0:3&until=0:22"), [["20", "21"], "0:22"]);
  assert.deepEqual(await values("after=0:9&until=0:4"), [[], "0:9"]);
  assert.equal((await node.api("collections/c/records?key=k7&wait=1s")).status, 400);
});

test("limits are named, and silent connections end no stream", async (t) => {
  const node = await start(t);
  const open = () => node.api("collections/default/records", { headers: EVENTS });
  const streams = await Promise.all(Array.from({ length: 64 }, open));
  const refused = await open();
  assert.equal(refused.status, 429);
  assert.match((await refused.json()).error.message, /\(http-streams\)/);
  for (let count = 0; count < 400; count++) {
    await once(connect(new URL(node.url).port, "127.0.0.1").on("error", () => {}).unref(), "connect");
  }
  await node.prkdb("put k v");
  assert.equal((await events(streams[0], 1))[0].value, "v");
  assert.equal(await node.stop("SIGTERM"), 0);
});

/** Returns the memory of a node in MiB, without the files that it has mapped. */
const memory = (node) => /RssAnon:\s+(\d+)/.exec(readFileSync(`/proc/${node.pid}/status`, "utf8"))[1] / 1024;

test("many readers of large pages stay within http-bytes", async (t) => {
  const node = await start(t);
  await node.prkdb("collection create c --partitions 1");
  await node.prkdb("batch-put -c c", Array.from({ length: 120 }, (_, n) => `k${n},${"x".repeat(100_000)}\n`).join(""));
  const idle = memory(node);
  let peak = idle;
  const sampling = setInterval(() => (peak = Math.max(peak, memory(node))), 10);
  t.after(() => clearInterval(sampling));
  // Nobody reads an answer until all have come, so each one that is not refused stays in the node.
  const responses = await Promise.all(Array.from({ length: 48 }, (_, n) => node.api(`collections/c/${n % 2 ? "keys" : "records"}`)));
  clearInterval(sampling);
  t.diagnostic(`${Math.round(peak - idle)} MiB`);
  assert.ok(peak - idle < 256, `${peak - idle} MiB`);
  for (const response of responses) {
    const { items, error } = await response.json();
    if (response.status === 200) assert.equal(items.length, 84);
    else assert.match(`${response.status} ${error.message}`, /^429 .*\(http-bytes\)/);
  }
  assert.equal((await node.api("collections/c/keys")).status, 200);
});

test("one record reaches all readers that wait for it", async (t) => {
  const node = await start(t);
  await node.prkdb("collection create c --partitions 2");
  const waiting = Array.from({ length: 40 }, () => node.json("collections/c/records?after=0:0,1:0&wait=50s"));
  await node.api("collections/c/records?partition=1", { method: "POST", body: "x".repeat(500_000) });
  for (const { items, next } of await Promise.all(waiting)) assert.deepEqual([items.length, next], [1, "0:0,1:1"]);
});

test("the first requests of a user share one inner connection", async (t) => {
  const node = await start(t, { secured: true, args: ["--max-connections", "16"] });
  await node.prkdb("put k v");
  const headers = { Authorization: `Bearer ${await node.prkdb("user create app --role reader:default")}` };
  const responses = await Promise.all(Array.from({ length: 150 }, () => node.api("collections/default/keys/k", { headers })));
  assert.deepEqual(new Set(responses.map((response) => response.status)), new Set([200]));
  assert.doesNotMatch(await node.prkdb("metrics -o prometheus"), /max-connections"\} [1-9]/);
});

test("each caller has their own rights, in open streams too", async (t) => {
  const node = await start(t, { secured: true });
  const user = async (name, role) => ({ Authorization: `Bearer ${await node.prkdb(`user create ${name} --role ${role}`)}` });
  const [writer, reader] = [await user("w", "writer:default"), await user("r", "reader:default")];
  for (const [headers, status] of [[writer, 200], [reader, 403], [{}, 401]]) {
    for (const [method, path] of [["PUT", "keys/k"], ["POST", "records"]]) {
      assert.equal((await node.api(`collections/default/${path}`, { method, headers, body: "v" })).status, status, path);
    }
  }
  assert.equal((await node.api("history", { headers: writer })).status, 403);
  const paths = ["records?from=latest", "keys?prefix=none"];
  const streams = await Promise.all(paths.map((path) => node.api(`collections/default/${path}`, { headers: { ...reader, ...EVENTS } })));
  await node.prkdb("user drop r --yes");
  for (const stream of streams) assert.equal((await events(stream, 1))[0].error.code, "unauthenticated");
});

test("an address that was opened for metrics serves no data", async (t) => {
  const node = await start(t, { http: "0.0.0.0:0", args: ["--allow-insecure"] });
  assert.equal((await fetch(`${node.url}/metrics`)).status, 200);
  assert.equal((await node.json("collections")).error.hint, "prkdb serve --http-api on");
});

// Each lane was a writer of its own, so a revert restored 70 of 300 keys, and exited with 0.
test("the parallel puts and appends of a user are one writer", async (t) => {
  const node = await start(t);
  const put = ({ key, value }) => node.api(`collections/default/keys/${key}`, { method: "PUT", body: value });
  await Promise.all([...numbered(100).map(put), ...numbered(20, 100).map((record) => node.append("default/records", [record]))]);
  const [writer, puts] = (await node.prkdb("revert --list --no-headers --columns writer,puts")).split("\t");
  assert.equal(puts, "120");
  await node.prkdb(`revert ${writer} --between -1h -0s --yes`);
  assert.equal(await node.prkdb("scan --count"), "0");
});

test("a parameter or a condition without an effect is refused", async (t) => {
  const node = await start(t);
  const isRefused = async (path, options) => "error" in (await node.json(path, options));
  await node.prkdb("produce t --create=2", "v\n");
  for (const [query, expected] of [["until=10:30", true], ["until=0:1", true], ["until=0:1,1:1", false], ["until=0:1&partition=0", false], ["", false]]) {
    assert.equal(await isRefused(`collections/t/records?${query}`), expected, query);
  }
  await node.prkdb("reset-offset g --topic t --to-earliest --allow-new --yes");
  const reset = (body) => node.json("groups/g/reset", { method: "POST", body: JSON.stringify(body) });
  for (const [more, expected] of [[{}, false], [{ to: "earliest" }, true], [{ collection: "t" }, true]]) {
    const { plan } = await reset({ collection: "t", to: "latest" });
    assert.equal("error" in (await reset({ plan, ...more })), expected);
  }
  for (const [headers, expected] of [[{ "If-None-Match": "*" }, 201], [{ "If-None-Match": "*" }, 412], [{ "If-Match": "*" }, 400], [{}, 200]]) {
    assert.equal((await node.api("collections/new", { method: "PUT", headers })).status, expected);
  }
});

test("a commit cannot undo a reset or a deletion of the group's offsets", async (t) => {
  const node = await start(t);
  await node.append("c/records?create=1", numbered(10));
  const commit = async (body) => (await node.api("groups/g/offsets", { method: "POST", body: JSON.stringify({ collection: "c", ...body }) })).status;
  const first = await node.json("collections/c/records?group=g&limit=5");
  assert.equal(first.continues, "0:-");
  assert.equal(await commit({ after: first.next, continues: first.continues }), 200);
  const { next, continues } = await node.json("collections/c/records?group=g");
  await node.prkdb("reset-offset g --topic c --to-earliest --force-active --confirm g");
  assert.equal(await commit({ after: next }), 409);
  await node.prkdb("consumer delete g --yes");
  assert.equal(await commit({ after: next, continues }), 409);
});

test("an NDJSON list without a limit has all its pages", async (t) => {
  const node = await start(t);
  await node.append("default/records", numbered(2500));
  for (const [path, count] of [["keys", 2500], ["keys?reverse", 2500], ["records", 2500], ["keys?limit=7", 7]]) {
    const response = await node.api(`collections/default/${path}`, { headers: { Accept: "application/x-ndjson" } });
    const keys = (await response.text()).trim().split("\n").map((line) => JSON.parse(line).key);
    assert.deepEqual([keys.length, new Set(keys).size, response.headers.has("Prkdb-Next")], [count, count, count === 7 || path === "records"], path);
  }
});

test("a revert of an HTTP writer needs --between, because it has sent several loads", async (t) => {
  const node = await start(t);
  await node.append("default/records", [{ key: "right", value: "v" }]);
  await new Promise((resolve) => setTimeout(resolve, 50));
  await node.append("default/records", [{ key: "wrong", value: "v" }]);
  const { writer, timestamp } = JSON.parse(await node.prkdb("get wrong --history -o ndjson"));
  await assert.rejects(node.prkdb(`revert ${writer} --yes`), /--between/);
  await node.prkdb(`revert ${writer} --between ${timestamp} -0s --yes`);
  assert.equal(await node.prkdb("scan -f %k"), "right");
});
