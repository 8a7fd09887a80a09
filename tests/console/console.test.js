// The console in Chromium. `tests/checks/http-check.sh` runs it; PRKDB_PICTURES names a directory for the screenshots.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";

import axe from "axe-core";

import { browse } from "./browser.js";
import { run, start } from "./nodes.js";

const here = (path) => join(import.meta.dirname, path);
const TEXTS = readFileSync(here("texts.jsonl"), "utf8").trim().split("\n").map((line) => JSON.parse(line).text);

const scrollsSideways = (page) =>
  page.$$eval("html, dialog, .card", (boxes) => boxes.some((box) => box.scrollWidth > box.clientWidth));

async function tabTo(page, text) {
  for (let count = 0; count < 60; count++) {
    await page.keyboard.press("Tab");
    if ((await page.evaluate(() => document.activeElement.textContent)) === text) return page.keyboard.press("Enter");
  }
  assert.fail(`Tab does not reach ${text}`);
}

test("a node with the flights, and a group that is behind", async (t) => {
  const node = await start(t);
  const { stdout } = await run("zstd", ["-dc", here("../../examples/data/flights.csv.zst")], { maxBuffer: 2 ** 27 });
  const flights = stdout.split("\n", 20_001).join("\n");
  await node.prkdb("produce flights --create=3 --format csv --key-column tailnum --timestamp-column time_hour", flights);
  await node.prkdb("reset-offset billing --topic flights --to-offset 4000 --allow-new");
  const { page, go, complaints } = await browse(t, node);

  await t.test("a click is answered while 20,000 records a second arrive", async (t) => {
    await node.prkdb("collection create clicks --no-index --partitions 1 --retention 7d");
    await go("collections/clicks/tail", "text=0 received");
    const seconds = Number(process.env.PRKDB_TAIL_SECONDS ?? 5);
    const lines = Array.from({ length: 20_000 * seconds }, (_, n) => `{"click":${n},"page":"/flights"}`);
    let isLoading = true;
    const loading = node.prkdb("produce clicks --format lines --rate 20000", lines.join("\n")).finally(() => (isLoading = false));
    const { x, y } = await page.locator(".primary").boundingBox();
    const delays = [];
    while (isLoading) {
      await node.api("collections/default/keys/k", { method: "PUT", body: "v" }).then(() => node.api("collections/default/keys/k"));
      const before = await page.textContent("#received");
      await Promise.race([loading, page.waitForFunction((text) => received.textContent !== text, before).catch(() => {})]);
      for (const title of ["Resume", "Pause"]) {
        const began = performance.now();
        await page.mouse.click(x + 5, y + 5);
        assert.equal(await page.evaluate(() => document.querySelector(".primary").textContent), title);
        delays.push(Math.round(performance.now() - began));
      }
    }
    await page.waitForSelector(`text=${lines.length.toLocaleString("en")} received`);
    assert.deepEqual(await page.locator("td.value").allTextContents(), lines.slice(-50).reverse());
    const median = delays.sort((a, b) => a - b)[delays.length >> 1];
    t.diagnostic(`${delays.length} clicks: median ${median} ms, longest ${delays.at(-1)} ms`);
    if (process.env.PRKDB_CHECK_SPEED === "1") assert.ok(median < 200);
  });

  await t.test("the keyboard alone reaches a value and a plan, and changes nothing", async () => {
    await go("", ".chart");
    await page.keyboard.type("gc/fli");
    await page.waitForSelector("tbody tr:only-child");
    await tabTo(page, "flights");
    await tabTo(page, "Keys");
    await page.waitForSelector("[type=search]");
    await page.keyboard.type("/N14228");
    await page.waitForSelector("tbody tr:only-child");
    assert.ok(page.url().endsWith("#/collections/flights/keys?prefix=N14228"));
    await tabTo(page, "N14228");
    await page.waitForSelector("dialog pre.value");
    await page.keyboard.press("Escape");
    await page.keyboard.type("gg");
    await page.waitForSelector("text=billing");
    await tabTo(page, "billing");
    await page.waitForSelector("text=flights/0");
    await tabTo(page, "Show the plan");
    const line = await page.textContent("#plan code");
    const { items } = JSON.parse(await node.prkdb(line.replace("prkdb reset-offset", "reset-offset --dry-run -o json")));
    assert.deepEqual([items[0].current, items[0].new], [4000, 0]);
  });

  await t.test("every page in four looks", async () => {
    for (const [name, address, click] of [
      ["overview", ""], ["collections", "collections"], ["tail", "collections/flights/tail"],
      ["record", "collections/flights/tail", ".link"],
      ["find", "collections/flights/find?at=2013-01-10+14:00&text=%22SFO%22"],
      ["keys", "collections/flights/keys?prefix=N14"], ["settings", "collections/flights/settings"], ["groups", "groups"],
      ["group", "groups/billing", "text=Show the plan"], ["cluster", "cluster"],
    ]) {
      await go(address, "tbody tr, .chart");
      if (click) await page.click(click).then(() => page.waitForSelector("pre.value, #plan"));
      await page.evaluate(axe.source);
      for (const [width, colorScheme] of [[400, "light"], [400, "dark"], [1280, "dark"], [1280, "light"]]) {
        await page.setViewportSize({ width, height: 760 });
        await page.emulateMedia({ colorScheme });
        const look = `${name}-${width}-${colorScheme}`;
        await page.screenshot({ path: join(process.env.PRKDB_PICTURES ?? node.cwd, `${look}.png`), fullPage: ["group", "overview"].includes(name) });
        assert.ok(!(await scrollsSideways(page)), look);
        const { violations } = await page.evaluate(() => axe.run({ exclude: "tbody tr:nth-child(n+3)" }, { resultTypes: ["violations"] }));
        const serious = violations.filter((found) => ["serious", "critical"].includes(found.impact));
        assert.deepEqual(serious.map((found) => `${found.id}: ${found.nodes[0].html}`), [], look);
      }
    }
  });
  assert.deepEqual(complaints, []);
});

test("keys that arrive at once keep their order", async (t) => {
  const { page, go } = await browse(t, await start(t));
  await go("cluster");
  const focused = await page.evaluate(async () => {
    for (const key of "gg/") document.body.dispatchEvent(new KeyboardEvent("keydown", { key, bubbles: true }));
    await fetch("version");
    return document.activeElement.ariaLabel;
  });
  assert.equal(focused, "Search groups");
  await page.goBack();
  await page.waitForSelector("h1 >> text=Cluster");
});

test("every page shows the problems of the cluster, with their nodes and hints", async (t) => {
  const node = await start(t);
  await node.append("default/records", Array.from({ length: 200 }, (_, n) => ({ key: `key ${n}`, value: "v" })));
  await start(t, { args: ["--join", node.grpc, "--index-memory", "1KiB"] });
  const third = await start(t, { args: ["--join", node.grpc] });
  const { page, go } = await browse(t, node);
  await page.setViewportSize({ width: 400, height: 760 });
  await go("cluster", "tbody tr:nth-child(3)");
  await page.waitForSelector("text=/degraded on node 2: \\d+ of 1024 bytes of memory for keys/");
  await third.stop();
  const banner = page.locator("[role=status] .problem", { hasText: `degraded: node 3 (${third.grpc}) does not respond` });
  await banner.waitFor();
  for (const address of ["", "collections/default/tail", "groups", "cluster"]) {
    await go(address, "h1");
    assert.match(await banner.locator("code").textContent(), /prkdb member replace 3$/, address);
    assert.ok(!(await scrollsSideways(page)), address);
  }
  await page.waitForSelector("td .badge >> text=down");
  await page.screenshot({ path: join(process.env.PRKDB_PICTURES ?? node.cwd, "node-down.png") });
  await node.stop();
  await page.waitForSelector("text=The node does not respond.");
});

test("the tail merges partitions by time, and a chart draws single points", async (t) => {
  const node = await start(t);
  // Partition 1 has most of the newest records.
  const records = Array.from({ length: 120 }, (_, n) => ({ value: `${n}`, partition: n < 90 ? n % 3 : 1, timestamp: 1.7e12 + n }));
  assert.equal((await node.append("mixed/records?create=4", records)).status, 200);
  const { page, go, complaints } = await browse(t, node);
  await go("collections/mixed/tail", "text=110 received");
  const newest = records.slice(-50).reverse().map(({ value }) => value);
  assert.deepEqual(await page.locator("td.value").allTextContents(), newest);
  await node.append("mixed/records", [{ value: "late", partition: 0, timestamp: 1.6e12 }]);
  await page.waitForSelector("text=111 received");
  assert.deepEqual(await page.locator("td.value").allTextContents(), ["late", ...newest.slice(0, -1)]);

  const drawn = (series) => page.evaluate(async (series) => {
    const { lines } = await import(new URL("chart.js", document.querySelector("script[src]").src));
    const { x, width } = document.body.appendChild(lines([series])).querySelector(".line").getBBox();
    return [x, width];
  }, series);
  assert.deepEqual(await drawn([[5, 8]]), [0, 100]);
  assert.deepEqual(await drawn([[0, null], [5, 8], [10, null]]), [25, 50]);
  assert.deepEqual(complaints, []);
});

test("users' text stays text as key, value, header and group", async (t) => {
  const node = await start(t, { args: ["--max-key", "64KiB", "--max-value", "4MiB"] });
  const records = TEXTS.map((text) => ({ key: text, value: text, headers: [[text, text]] }));
  assert.equal((await node.append("texts/records?create=1", records)).status, 200);
  const { page, go, complaints } = await browse(t, node);
  const texts = (selector) => page.locator(selector).allTextContents();
  await page.setViewportSize({ width: 400, height: 760 });
  await go("collections/texts/tail", `text=${TEXTS.length} received`);
  for (const [index, text] of TEXTS.toReversed().entries()) {
    await page.locator(".link").nth(index).dispatchEvent("click");
    await page.waitForSelector("pre.value");
    assert.equal((await page.textContent("pre.value")).replace(/\s/g, ""), text.replace(/\s/g, ""));
    await page.evaluate(() => document.querySelector(".choice input")?.click());
    assert.deepEqual(await texts("dialog .data"), [text, text, text, text]);
    assert.doesNotMatch(await page.innerText("dialog"), /[\u202e\u2066\u001b]/);
    assert.ok(!(await scrollsSideways(page)), text);
    await page.evaluate(() => document.querySelector("dialog").remove());
  }
  await go("collections/texts/keys");
  assert.deepEqual((await texts("td.key")).sort(), TEXTS.toSorted());

  // The node refuses other names for groups.
  const names = TEXTS.filter((text) => text.length < 250 && !/\p{Cc}/u.test(text));
  for (const name of names) {
    const body = JSON.stringify({ collection: "texts", after: "0:1" });
    assert.equal((await node.api(`groups/-/offsets?${new URLSearchParams({ name })}`, { method: "POST", body })).status, 200);
  }
  await go("groups");
  assert.deepEqual((await texts("td.wide")).sort(), names.toSorted());
  for (const [name, href] of await page.$$eval("td.wide a", (links) => links.map((link) => [link.textContent, link.href]))) {
    await page.goto(href);
    await page.waitForFunction((name) => document.querySelector("h1").textContent === name && document.querySelector("tbody tr"), name);
  }

  await node.api("collections/default/keys/large", { method: "PUT", body: "é".repeat(2 ** 20) });
  await go("collections/default/keys");
  await page.click(".link");
  await page.waitForSelector("text=too large to show");
  const [download] = await Promise.all([page.waitForEvent("download"), page.click("text=Download")]);
  assert.equal(readFileSync(await download.path()).length, 2 ** 21);
  assert.deepEqual(complaints, []);
});

test("a user signs in, sends a record, resets a group and signs out", async (t) => {
  const node = await start(t, { secured: true });
  await node.prkdb("user create ann --role admin --no-token");
  await node.prkdb("user password ann", "pässword\n");
  await node.prkdb("reset-offset g --topic default --to-earliest --allow-new");
  const { page, go } = await browse(t, node);
  await go("collections/default/tail", "[type=password]");
  await page.fill("[type=password]", "pässword");
  await page.fill("[autocomplete=username]", "ann");
  await page.keyboard.press("Enter");
  await page.click("text=Send a record");
  await page.fill("textarea", "hello");
  await page.click("dialog .primary");
  await page.waitForSelector("td.value >> text=hello");
  await go("groups/g");
  await page.fill("form input", "latest");
  await page.click("text=Show the plan");
  await page.waitForSelector("#plan");
  await node.prkdb("put after-the-plan v");
  await page.click("text=Reset as planned");
  await page.waitForSelector("text=The offsets were reset.");
  assert.equal(await node.prkdb("consumer list --columns lag"), "1");
  await page.click("text=Sign out");
  await page.waitForSelector("[type=password]");
  assert.equal(await node.prkdb("token list --columns id"), "");
});
