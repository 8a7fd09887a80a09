// The tables of the page Cluster: nodes with long addresses, shards with their racks, open transactions, and clients.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { join } from "node:path";
import { test } from "node:test";

import axe from "axe-core";

import { browse } from "./browser.js";
import { start } from "./nodes.js";

const MARKUP = "<img src=x onerror=alert(1)>";
const LONG_NAME = "prkdb-1.prkdb-nodes.a-namespace-with-a-long-name.svc.cluster.local:9090";

const integer = (bytes, value) => Buffer.alloc(bytes).fill(value.toString(16).padStart(2 * bytes, "0"), "hex");
const string = (text) => Buffer.concat([integer(2, Buffer.byteLength(text)), Buffer.from(text)]);

/** Sends one Kafka request of version 0, and returns its short answer after the throttle time. */
async function kafka(node, key, ...body) {
  const { hostname, port } = new URL(`tcp://${node.kafka}`);
  const socket = connect(Number(port), hostname);
  const request = Buffer.concat([integer(2, key), integer(2, 0), integer(4, 1), string("test"), ...body]);
  socket.write(Buffer.concat([integer(4, request.length), request]));
  const [answer] = await once(socket, "data");
  socket.destroy();
  return answer.subarray(12);
}

/** Opens a transaction on partition 0 of the collection default, with `InitProducerId` and `AddPartitionsToTxn`. */
async function begin(node, id) {
  const producer = await kafka(node, 22, string(id), integer(4, 900_000));
  assert.equal(producer.readInt16BE(), 0);
  const added = await kafka(node, 24, string(id), producer.subarray(2), integer(4, 1), string("default"), integer(4, 1), integer(4, 0));
  assert.equal(added.readInt16BE(added.length - 2), 0);
}

test("shards show their racks, transactions and clients their names as text, and only an address wraps", async (t) => {
  const node = await start(t, { args: ["--rack", MARKUP, "--kafka", "127.0.0.1:0"] });
  const ids = ["billing", `${MARKUP}\u202e`, "x".repeat(200)];
  for (const id of ids) {
    await begin(node, id);
    while ((await node.json("transactions")).items.some((item) => item.age_ms === 0));
  }
  const others = [];
  for (const rack of ["", MARKUP]) others.push(await start(t, { args: ["--join", node.grpc, "--rack", rack] }));
  const { page, go, complaints } = await browse(t, node);
  const texts = (selector) => page.locator(selector).allTextContents();
  await page.route("**/v1/status?*", async (route) => {
    const status = await (await fetch(route.request().url()).catch(() => null))?.json();
    status?.nodes.forEach((one) => (one.address = LONG_NAME));
    await route.fulfill({ json: status }).catch(() => {});
  });
  await go("cluster", "#transactions tbody tr:nth-child(3)");
  assert.deepEqual(await texts("#transactions .data"), ids, "the oldest first");
  assert.deepEqual(await texts("#transactions [data-title=Partitions]"), ids.map(() => "default/0"));
  await page.waitForSelector("#shards tbody tr:last-child small:text-is('(1, 3)')");
  assert.deepEqual(await texts("#shards tbody tr:last-child .racks > * > *"), [MARKUP, "(1, 3)", "none", "(2)"]);
  await page.waitForSelector("[data-title=Role] >> text=follower");
  // A caller of the HTTP API keeps the name of its first request, so this one calls a node that the page does not.
  const name = `${MARKUP}${"y".repeat(200)}`;
  await others[0].api("collections/default/keys/k", { method: "PUT", body: "v".repeat(100_000), headers: { "user-agent": name } });
  await page.waitForSelector("#clients tbody tr:has([data-title=Node]:text-is('2')):has-text('onerror')");
  assert.ok((await texts("#clients .data")).includes(name.slice(0, 128)));

  await page.evaluate(axe.source);
  for (const width of [400, 920, 1280]) {
    await page.setViewportSize({ width, height: 760 });
    await page.screenshot({ path: join(process.env.PRKDB_PICTURES ?? node.cwd, `tables-${width}.png`), fullPage: true });
    assert.ok(await page.$$eval("html, .card", (boxes) => boxes.every((box) => box.scrollWidth <= box.clientWidth)), `${width}`);
    // On a busy machine the figures may be late, and turn grey.
    const { violations } = await page.evaluate(() => axe.run({ resultTypes: ["violations"], rules: { "color-contrast": { enabled: false } } }));
    assert.deepEqual(violations.filter((found) => ["serious", "critical"].includes(found.impact)).map((found) => found.id), []);
  }
  await page.setViewportSize({ width: 920, height: 760 });
  const wrapped = await page.$eval("tbody", (body) => [...body.querySelectorAll("td")].filter((cell) => {
    const range = new Range();
    range.selectNodeContents(cell);
    return range.getBoundingClientRect().height > 30;
  }).map((cell) => cell.dataset.title));
  assert.deepEqual(wrapped, ["Address", "Address", "Address"]);

  await node.prkdb("transaction abort billing");
  await page.waitForSelector("#transactions >> text=billing", { state: "detached" });
  assert.deepEqual(complaints, []);

  // Without a majority only the leader's lists are old. The nodes are still current.
  await Promise.all(others.map((other) => other.stop()));
  await page.waitForFunction(() => {
    const [nodes, shards] = [...document.querySelectorAll(".card")].map((card) => getComputedStyle(card).filter);
    return nodes === "none" && shards.includes("grayscale") && document.body.dataset.cluster === "critical";
  });
  await page.waitForSelector("#clients >> text=node 2, 3, which did not respond");
  await page.screenshot({ path: join(process.env.PRKDB_PICTURES ?? node.cwd, "tables-outage.png"), fullPage: true });
});
