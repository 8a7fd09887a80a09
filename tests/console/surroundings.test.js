// The console behind a proxy, and on a node whose offsets have a gap.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { join } from "node:path";
import { test } from "node:test";

import { browse } from "./browser.js";
import { start } from "./nodes.js";

/** Starts a proxy. Unless it `passesHost`, it sends the node's address as `Host`, as nginx does by default. */
async function proxy(t, node, passesHost) {
  const server = createServer((incoming, outgoing) => {
    const headers = { ...incoming.headers, ...(!passesHost && { host: new URL(node.url).host }) };
    const forwarded = request(node.url + incoming.url, { method: incoming.method, headers }, (response) => {
      response.pipe(outgoing.writeHead(response.statusCode, response.headers));
    });
    incoming.pipe(forwarded.on("error", () => outgoing.destroy()));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return { url: `http://127.0.0.1:${server.address().port}` };
}

for (const [passesHost, result] of [[false, "a proxy must pass the Host header"], [true, "Sign out"]]) {
  test(`the console loads behind a proxy, and a change needs Host: ${passesHost ? "passed" : "replaced"}`, async (t) => {
    const node = await start(t, { secured: true });
    await node.prkdb("user create ann --role admin --no-token");
    await node.prkdb("user password ann", "secret\n");
    const { page, go } = await browse(t, await proxy(t, node, passesHost));
    await go("", "[type=password]");
    await page.locator("input").first().fill("ann");
    await page.locator("input").last().fill("secret");
    await page.keyboard.press("Enter");
    await page.waitForSelector(`text=${result}`);
  });
}

test("tail and find work across the gap of a restore", async (t) => {
  const original = await start(t);
  await original.append("c/records?create=1", Array.from({ length: 3000 }, (_, n) => ({ value: `old${n}.` })));
  await original.prkdb("backup create saved");
  const prepare = (prkdb) => prkdb(`backup restore ${join(original.cwd, "saved")} --data-dir data`);
  const node = await start(t, { prepare });
  const { page, go, complaints } = await browse(t, node);
  const shown = () => page.locator("td.value").allTextContents();

  await go("collections/c/tail", "td >> text=old2999.");
  await node.prkdb("produce c", "new\n");
  await page.waitForSelector("td >> text=new");
  await go("collections/c/tail", "td >> text=new");
  assert.deepEqual((await shown()).slice(0, 3), ["new", "old2999.", "old2998."]);

  const [, offset] = (await page.textContent("td .link")).split(":");
  assert.ok(offset.length > 13, offset);
  await go(`collections/c/find?at=${offset}`);
  assert.deepEqual(await shown(), ["new"]);
  await go("collections/c/find?at=1700000000", "text=was read as an offset");
  assert.deepEqual(complaints, []);
});

test("the console shows the warning of a node that admits callers without credentials", async (t) => {
  const { go } = await browse(t, await start(t, { secured: true, args: ["--allow-insecure"] }));
  await go("", "text=allow_insecure gives full access");
});
