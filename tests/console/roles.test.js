// The screens of an admin, of a reader, and of a node without users. PRKDB_PICTURES names a directory for the screenshots.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";

import { browse } from "./browser.js";
import { start } from "./nodes.js";

/** @type {[name: string, role: string | null][]} */
const CALLERS = [["admin", "admin"], ["reader", "reader:*"], ["anonymous", null]];

for (const [name, role] of CALLERS) {
  test(`the console shows only the parts that apply: ${name}`, async (t) => {
    const node = await start(t, { secured: role !== null });
    await node.prkdb("collection create clicks --no-index --partitions 1 --retention 7d");
    await node.prkdb("produce clicks", "a\nb\nc\nd\n");
    await node.prkdb("reset-offset billing --topic clicks --to-offset 2 --allow-new");
    const { page, go } = await browse(t, node);
    /** @type {(selector: string) => Promise<string[]>} */
    const texts = (selector) => page.locator(selector).allTextContents();
    /** @type {(screen: string, errors?: number) => Promise<void>} */
    async function check(screen, errors = 0) {
      assert.equal((await texts("#page .problem[data-state=critical]:not(.symptom)")).length, errors, screen);
      for (const width of [400, 1280]) {
        await page.setViewportSize({ width, height: 600 });
        assert.ok(await page.$eval("html", (root) => root.scrollWidth <= root.clientWidth), screen);
        if (process.env.PRKDB_PICTURES) await page.screenshot({ path: join(process.env.PRKDB_PICTURES, `${name}-${screen}-${width}.png`), fullPage: true });
      }
    }

    if (role) {
      await node.prkdb(`user create ann --role ${role} --no-token`);
      await node.prkdb("user password ann", "secret\n");
      await go("", "[type=password]");
      assert.deepEqual(await texts("button"), ["Sign in"]);
      await check("sign-in");
      await page.locator("input").first().fill("ann");
      await page.locator("input").last().fill("secret");
      await page.keyboard.press("Enter");
      await page.waitForSelector("text=Sign out");
    }
    await go("", name === "reader" ? "text=with the role monitor" : ".chart");
    await page.waitForSelector(".facts");
    assert.deepEqual(await texts("header button"), role ? ["Sign out"] : []);
    await check("overview");
    await go("cluster", "#page:has(#clients):not(:has(.loading))");
    assert.equal((await texts("h2")).includes("Open transactions"), name !== "reader");
    await check("cluster");

    await go("collections/clicks/keys", "text=4 received");
    await page.waitForSelector(".tabs >> text=Keys", { state: "detached" });
    assert.equal(await page.isDisabled("text=Send a record"), name === "reader");
    await go("collections/clicks/settings", "dd >> text=7d 0h");
    await check("settings");
    for (const address of ["collections/missing/tail", "collections/missing/keys", "collections/missing/groups", "groups/missing"]) {
      await go(address, "#page .problem");
      assert.doesNotMatch(await page.innerText("#page"), /Loading/, address);
    }
    await check("missing", 1);
    await go("collections/clicks/find?at=1700000000", "text=write a date");
    await check("beyond", 1);
    await go("collections/clicks/find?at=-30M", "text=30m or 30months");

    await go("groups/billing");
    await page.fill("form input", "2020-01-05 18:30:12 UTC");
    await page.click("text=Show the plan");
    const plan = await page.textContent("#plan");
    assert.match(plan, /at or after 2020-01-05 18:30:12 UTC/);
    assert.equal(await page.locator("#plan button:disabled").count(), name === "reader" ? 1 : 0);
    assert.equal(plan.includes("needs the role owner:billing"), name === "reader");
    assert.doesNotMatch(plan, /Sign in/);
    await check("plan");
    await page.click("a >> text=clicks/0");
    await page.waitForSelector("text=shown, the oldest first");
    assert.deepEqual(await texts("td.value"), ["c", "d"]);
    await check("unread");

    if (role) {
      await page.route("**/v1/session?*", (route) => route.abort());
      await page.click("text=Sign out");
      await page.waitForSelector("text=The session has not ended");
      assert.ok(await page.isEnabled("text=Try again"));
      await page.unrouteAll();
      await node.prkdb("user password ann", "changed\n");
      await page.waitForSelector("[type=password]");
      assert.deepEqual(await texts("button"), ["Sign in"]);
    }
  });
}
