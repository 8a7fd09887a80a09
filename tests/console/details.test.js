// Values, pasted input, the order of groups, the pages of a list, and the mark of a mirror.

import assert from "node:assert/strict";
import { test } from "node:test";

import { browse } from "./browser.js";
import { start } from "./nodes.js";

const base64 = (bytes) => Buffer.from(bytes).toString("base64");

test("a record shows UTF-8 as text, all bytes of a binary value, and each header alone", async (t) => {
  const node = await start(t);
  const texts = ["\u001b[31mred\u001b[0m\n".repeat(120), "می\u200cخواهم ".repeat(400)];
  const binary = { value_b64: base64(Array(5000).fill(255)), headers_b64: [["raw", base64([255])], ["type", base64("text")]] };
  await node.append("events/records?create=1", [...texts.map((value) => ({ value })), binary]);
  const { page, go } = await browse(t, node);
  for (const [offset, expected] of [...texts, `binary ${Array(5000).fill("ff").join(" ")}`].entries()) {
    await go("collections/events/find?at=earliest");
    await page.click(`button >> text="0:${offset}"`);
    assert.equal(await page.textContent("dialog pre.value"), expected);
  }
  assert.deepEqual(await page.locator(".headers dd").allTextContents(), ["binary ff", "text"]);
});

test("Find accepts an offset and a time as the console prints them", async (t) => {
  const node = await start(t);
  const timestamp = (number) => (number < 1001 ? "2020-01-01T00:00:00Z" : "2020-01-05T18:30:12Z");
  await node.append("events/records?create=1", Array.from({ length: 1002 }, (_, number) => ({ value: `v${number}`, timestamp: timestamp(number) })));
  const { page, go } = await browse(t, node);
  for (const [at, values] of [["1,000", ["v1000", "v1001"]], ["2020-01-05 18:30:12 UTC", ["v1001"]]]) {
    await go(`collections/events/find?at=${encodeURIComponent(at)}`, "text=shown, the oldest first");
    assert.deepEqual(await page.locator("td.value").allTextContents(), values);
  }
});

test("the group with the largest lag comes first, and Previous works after a reload", async (t) => {
  const node = await start(t);
  await node.prkdb("produce events --create=1", "a\n");
  for (let number = 100; number < 210; number++) {
    const body = JSON.stringify({ collection: "events", after: number === 209 ? "0:0" : "0:1" });
    assert.ok((await node.api(`groups/g${number}/offsets`, { method: "POST", body })).ok);
  }
  await node.prkdb("batch-put", Array.from({ length: 350 }, (_, number) => `k${1000 + number},v\n`).join(""));
  const { page, go } = await browse(t, node);
  await go("groups");
  assert.equal(await page.textContent("tbody td"), "g209");
  await page.click("text=Next");
  await page.waitForSelector("text=g208");

  await go("collections/default/keys");
  for (const first of ["k1100", "k1200", "k1300"]) {
    await page.click("text=Next");
    await page.waitForSelector(`text=${first}`);
  }
  await page.reload();
  await page.waitForSelector("text=k1300");
  await page.click("text=Previous");
  await page.waitForSelector("text=k1200");
});

test("a mirror keeps its mark in any letter case and without its progress, and accepts no record", async (t) => {
  const node = await start(t);
  await node.prkdb("collection create Orders");
  const { page, go } = await browse(t, node);
  const described = { ...(await node.json("collections/orders?ints=string")), mirror: true };
  await page.route("**/v1/collections/orders?*", (route) => route.fulfill({ json: described }));
  await page.route("**/v1/mirrors?*", (route) => route.abort());
  await go("collections/orders/tail", "text=read-only mirror. Its lag is unknown");
  await page.waitForSelector("text=A mirror is read-only");
  assert.ok(await page.isDisabled("text=Send a record"));
  await page.route("**/v1/mirrors?*", (route) => route.fulfill({ json: { items: [{ collection: "Orders", state: "running", lag: "7" }] } }));
  await page.waitForSelector("text=Its lag is 7");
});
