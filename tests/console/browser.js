// Opens the console of a node in Chromium.

import { chromium } from "playwright-core";

/** Opens a page. `complaints` collects its errors, and its requests to other hosts. */
export async function browse(t, node) {
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--disable-gpu", "--disable-quic"] });
  t.after(() => browser.close());
  const [page, complaints] = [await (await browser.newContext()).newPage(), []];
  page.setDefaultTimeout(120_000);
  page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
  page.on("pageerror", (error) => complaints.push(error.message));
  page.on("request", (request) => request.url().startsWith(node.url) || complaints.push(request.url()));
  async function go(address, ready = "tbody tr") {
    await page.goto("about:blank");
    await page.goto(`${node.url}/#/${address}`);
    await page.waitForSelector(ready);
  }
  return { page, go, complaints };
}
