// The console when nodes fail, and the search for a record. PRKDB_RECORDS sets the size of the large collection.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";

import { browse } from "./browser.js";
import { run, start } from "./nodes.js";

const picture = (page, node, name) => page.screenshot({ path: join(process.env.PRKDB_PICTURES ?? node.cwd, `${name}.png`) });
const banners = (page) => page.locator(".problem:visible > span").allTextContents();

/** Waits until the page has a current status without problems. */
const healthy = (page) => page.waitForSelector("[data-cluster=healthy]:not(:has([role=status] .problem)) #page:not(:has(.old))");

/** Reports how long something takes. The goal is checked only on request, since the machine may be busy. */
async function timed(t, name, goalMs, action) {
  const began = performance.now();
  await action();
  const ms = Math.round(performance.now() - began);
  t.diagnostic(`${name}: ${ms} ms`);
  if (process.env.PRKDB_CHECK_SPEED === "1") assert.ok(ms < goalMs, name);
}

async function cluster(t, count, options = {}) {
  const nodes = [await start(t, options)];
  const key = options.secured ? ["--cluster-key", join(nodes[0].cwd, "cluster.key")] : [];
  while (nodes.length < count) nodes.push(await start(t, { args: ["--join", nodes[0].grpc, ...key] }));
  return nodes;
}

test("a frozen node is one banner, and its figures are marked as old", async (t) => {
  const node = await start(t);
  const { page, go } = await browse(t, node);
  for (const [name, address] of [["overview", ""], ["collections", "collections"]]) {
    await go(address, "tbody tr, .chart");
    await healthy(page);
    node.signal("SIGSTOP");
    await timed(t, "a frozen node is shown", 5000, () => page.waitForSelector("text=The node does not respond."));
    assert.match((await banners(page)).join("\n"), /^The node does not respond\. All data is out of date. It was loaded at [\d:]+ UTC\.$/);
    assert.doesNotMatch(await page.innerText("main"), /healthy/);
    assert.match(await page.$eval(".card", (card) => getComputedStyle(card).filter), /grayscale/);
    await picture(page, node, `frozen-${name}`);
    node.signal("SIGCONT");
    await healthy(page);
  }
  await node.stop();
  await page.waitForSelector("#page .symptom", { state: "attached" });
  assert.equal((await banners(page)).length, 1);
});

test("a follower shows the cluster's rates, and a lost majority as one cause", async (t) => {
  const nodes = await cluster(t, 5);
  const [leader, follower] = nodes;
  const { page, go } = await browse(t, follower);
  await go("", ".chart");
  const rate = page.locator(".legend b").first();
  while (!/^[1-9]/.test(await rate.textContent())) await leader.prkdb("produce default --key k --rate 100", "v\n".repeat(100));
  await picture(page, leader, "follower");
  assert.ok((await follower.json("history")).items.every((point) => point.records_in === 0));

  for (const [name, signal, lost] of [["frozen", "SIGSTOP", [2, 3, 4]], ["killed", "SIGKILL", [0, 3, 4]]]) {
    await healthy(page);
    lost.forEach((index) => nodes[index].signal(signal));
    await timed(t, `a ${name} majority is shown`, 5000, () => page.waitForSelector("text=no majority: 2 of 5 nodes answer"));
    assert.equal((await banners(page)).length, 1);
    await picture(page, leader, `majority-${name}`);
    lost.forEach((index) => nodes[index].signal("SIGCONT"));
  }
  await page.click("nav >> text=Groups");
  await page.waitForSelector("#page .symptom", { state: "attached" });
  assert.equal((await banners(page)).length, 1);
  await picture(page, leader, "majority-groups");
  const { stderr } = await follower.prkdb("put k v --timeout 1s").catch((error) => error);
  assert.equal(stderr.match(/no majority/g).length, 1, stderr);
  assert.ok((stderr.match(/has no leader/g) ?? []).length <= 1, stderr);
});

test("a password signs in without a majority", async (t) => {
  const [node, ...others] = await cluster(t, 3, { secured: true });
  await node.prkdb("user create ann --role monitor --no-token");
  await node.prkdb("user password ann", "secret\n");
  await Promise.all(others.map((other) => other.stop()));
  const { page, go } = await browse(t, node);
  await go("cluster", "[type=password]");
  await page.fill("[type=password]", "secret");
  await page.fill("[autocomplete=username]", "ann");
  await page.keyboard.press("Enter");
  await page.waitForSelector("[role=status] >> text=no majority: 1 of 3 nodes answer");
  await page.waitForSelector("td .badge >> text=down");
  assert.equal(await page.evaluate(() => sessionStorage.length + localStorage.length), 0);
  await picture(page, node, "majority-password");
});

test("seven tabs have tails, and one that has rested goes on without a gap", async (t) => {
  const node = await start(t);
  const { page } = await browse(t, node);
  const tabs = [];
  while (tabs.length < 7) {
    tabs.push(await page.context().newPage());
    await tabs.at(-1).goto(`${node.url}/#/collections/default/tail`);
    await tabs.at(-1).waitForSelector("text=0 received");
  }
  await tabs[0].waitForSelector("text=other tabs are following records");
  await node.prkdb("put k meanwhile");
  await tabs[6].waitForSelector("td >> text=meanwhile");
  await tabs[0].click("h1");
  await tabs[0].waitForSelector("td >> text=meanwhile");
});

test("pages of a search follow each other in both directions, and have links", async (t) => {
  const node = await start(t);
  const records = Array.from({ length: 3000 }, (_, n) => ({ value: `v${n}.`, partition: n % 7 < 4 ? 0 : 1 + (n % 2), timestamp: 1.7e12 + 1000 * n }));
  await node.prkdb("collection create c --no-index --partitions 4");
  assert.equal((await node.append("c/records", records.map((record, n) => ({ ...record, key: `k${n % 25}` })))).status, 200);
  const { page, go, complaints } = await browse(t, node);
  const shown = () => page.waitForSelector("text=shown, the oldest first").then(() => page.locator("td.value").allTextContents());
  const after = (title) => page.click(`button >> text=${title}`).then(shown);
  const values = (from, to) => records.slice(from, to).map((record) => record.value);

  await go("collections/c/find");
  assert.deepEqual(await shown(), values(2950));
  await page.fill("[name=at]", new Date(1.7e12 + 70_000).toISOString());
  assert.deepEqual(await after("Search"), values(70, 120));
  assert.deepEqual(await after("Later"), values(120, 170));
  const link = page.url();
  for (const [from, to] of [[70, 120], [20, 70], [0, 20]]) assert.deepEqual(await after("Earlier"), values(from, to));
  assert.ok(await page.isDisabled("button >> text=Earlier"));
  await page.goto(link);
  await page.waitForSelector("td >> text=v169.");
  assert.deepEqual(await shown(), values(120, 170));

  await go("collections/c/find?at=100&partition=0");
  assert.equal(await page.textContent("td .link"), "0:100");
  await go("collections/c/find?text=v1234.");
  assert.deepEqual(await shown(), ["v1234."]);
  for (const [at, title] of [["earliest", "Later"], ["latest", "Earlier"]]) {
    await go(`collections/c/find?key=k3&at=${at}`);
    const found = await shown();
    while (await page.isEnabled(`button >> text=${title}`)) found.push(...(await after(title)));
    assert.deepEqual(found.sort(), values().filter((_, n) => n % 25 === 3).sort());
  }
  assert.deepEqual(complaints, []);

  await node.prkdb("collection drop c --confirm c");
  await node.prkdb("collection create c --partitions 4");
  await page.goto(link);
  await page.waitForSelector("text=meant for another collection");
});

test("in a large collection a time is found at once, and a filter shows its progress and stops", async (t) => {
  const node = await start(t);
  const count = Number(process.env.PRKDB_RECORDS ?? 300_000);
  await node.prkdb("collection create big --no-index --partitions 3");
  const lines = `awk 'BEGIN { for (n = 0; n < ${count}; n++) printf "%.0f,order %d of the day\\n", 1.7e12 + 10 * n, n }'`;
  const produce = `"$PRKDB_BIN" -s ${node.grpc} --config none --timeout 10m produce big --format csv --timestamp-column 1 --value-column 2 -q`;
  await run("sh", ["-c", `${lines} | ${produce}`]);
  const { page, go } = await browse(t, node);
  await go("collections/big/find");
  const middle = Math.round(0.61 * count);
  await page.fill("[name=at]", new Date(1.7e12 + 10 * middle).toISOString());
  await timed(t, `a time among ${count} records`, 1000, async () => {
    await page.keyboard.press("Enter");
    await page.waitForSelector(`td >> text=order ${middle} of`);
  });
  assert.equal(await page.textContent("td.value"), `order ${middle} of the day`);

  // The answers are held back once the search is under way, so that it cannot end before the click.
  let [requests, isHeld] = [0, true];
  await page.route("**/records?*contains*", (route) => (isHeld && ++requests > 4 ? null : route.continue()));
  await page.fill("[name=at]", "");
  await page.fill("[name=text]", "order 7 of");
  await page.keyboard.press("Enter");
  await page.waitForSelector("text=/^Searched [\\d,]+ of [\\d,]+ earlier offsets, found 0/");
  assert.ok((await page.$eval("progress", (bar) => bar.position)) > 0);
  await page.click("button >> text=Stop");
  await page.waitForSelector("text=Stopped after");
  await picture(page, node, "find-stopped");
  isHeld = false;
  await timed(t, "the rest of the search", Infinity, async () => {
    await page.click("button >> text=Earlier");
    await page.waitForFunction(() => document.querySelector("progress").position > 0.3 || document.querySelector("progress").hidden);
    await picture(page, node, "find-progress");
    await page.waitForSelector("td >> text=order 7 of the day");
  });
});

test("the page of a collection shows a lagging group, a missing offset and a full quota", async (t) => {
  const node = await start(t, { secured: true, args: ["--allow-insecure"] });
  for (const name of ["orders", "other"]) {
    await node.prkdb(`produce ${name} --create=2 --partition 0`, "v\n".repeat(100));
    await node.prkdb(`reset-offset billing --topic ${name} --to-earliest --allow-new --yes`);
    await node.prkdb(`reset-offset billing --topic ${name}:0 --to-offset 40 --yes`);
  }
  await node.prkdb("reset-offset elsewhere --topic other --to-earliest --allow-new --yes");
  const { page, go, complaints } = await browse(t, node);
  await go("collections/orders/groups");
  const lags = () => page.locator("tbody tr").evaluateAll((rows) => rows.map((row) => `${row.children[0].textContent}: ${row.children[4].textContent}`));
  assert.deepEqual(await lags(), ["billing: 60"]);
  assert.equal(await page.locator("#problems .problem").count(), 0);

  await node.prkdb("reset-offset mailer --topic orders --to-earliest --allow-new --yes");
  await node.prkdb("reset-offset mailer --topic orders:0 --to-offset 90 --yes");
  await node.prkdb("consumer delete-offsets mailer --topic orders:1 --yes");
  await node.prkdb("produce orders --partition 1", "v\n".repeat(20));
  await node.prkdb("quota set --collections orders --space 100B");
  await page.waitForSelector("#problems >> text=The space quota 'orders' is used up");
  await page.waitForSelector("#problems >> text=Group mailer has a missing offset");
  await page.waitForSelector("td >> text=missing offset");
  assert.deepEqual(await lags(), ["billing: 80", "mailer: missing offset 10"]);
  await picture(page, node, "collection-problems");
  await go("collections/orders/settings", "#problems >> text=is used up");
  for (const address of ["groups", "groups/mailer"]) await go(address, "td >> text=missing offset");
  assert.deepEqual(complaints, []);
});

test("a mirror is marked with its lag until its promotion", async (t) => {
  const [source, node] = [await start(t), await start(t)];
  await source.prkdb("produce orders --create=1", "a\nb\n");
  await node.prkdb(`mirror run orders --source-server ${source.grpc} --exit-at-end`);
  const { page, go } = await browse(t, node);
  await go("collections", "tbody tr:has-text('orders') .badge");
  assert.match(await page.innerText("tbody tr:has(.badge)"), /^orders\s+(stalled )?mirror\s+lag 0/);
  await go("collections/orders/settings", "#problems .problem");
  assert.match(await page.innerText("#problems"), /Its lag is 0, and it last had all records at /);
  await node.prkdb("mirror promote --source-lost --yes");
  await page.waitForSelector("#problems .problem", { state: "detached" });
});
