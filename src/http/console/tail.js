// The records of a collection as they arrive. Of the new ones, only those on the screen are parsed and drawn.

import { ApiError, call, collectionPath, events } from "./api.js";
import { button, dialog, field, h, refresh } from "./dom.js";
import { count, quoted } from "./format.js";
import { PAGE_ROWS, recordTable } from "./records.js";
import { searchPage, written } from "./search.js";
import { hasLevel, insteadType, isSignedIn } from "./session.js";
import { streamTurn } from "./tabs.js";
import { PREVIEW_BYTES } from "./value.js";
import { REFRESH_MS, failure, form, pause } from "./view.js";

/** @typedef {import("./records.js").Entry} Entry */
/** @typedef {import("./records.js").Entries} Entries */

const KEPT = 1000;
const REDRAW_MS = 100;

/**
 * Returns the position at which the tail starts, and the end of each partition that has records.
 * @param {string} name
 * @param {AbortSignal} signal
 */
async function nearEnd(name, signal) {
  /** @type {import("./collections.js").Description} */
  const { partitions } = await call(collectionPath(name));
  const filled = partitions.filter((item) => item.log_start !== item.log_end);
  /** @param {"log_start" | "log_end"} bound */
  const position = (bound) => new Map(partitions.map((item) => [Number(item.partition), Number(item[bound])]));
  const [first, end] = [position("log_start"), position("log_end")];
  // The last offsets may not have records, for example after a restore.
  const source = { path: `${collectionPath(name)}/records`, query: { preview: 0 }, options: { signal } };
  const { reached } = await searchPage(source, { start: end, limit: first, isForward: false }, () => {});
  signal.throwIfAborted();
  // Any one partition may have all of the newest records.
  const back = Math.min(PAGE_ROWS, Math.ceil(KEPT / filled.length));
  const start = (/** @type {number} */ number) => Math.max(first.get(number) ?? 0, Math.min(reached.get(number) ?? 0, (end.get(number) ?? 0) - back));
  return {
    after: written(new Map([...end.keys()].map((number) => [number, start(number)]))),
    ends: new Map(filled.map((item) => [Number(item.partition), Number(item.log_end)])),
  };
}

/** The last records: those that arrived since the page was opened, and then the earlier ones by their time. */
class Recent {
  /** @type {string[]} */
  #live = [];
  /** @type {{ ms: number, text: string }[]} */
  #earlier = [];

  /**
   * Adds records as JSON, and returns all that are kept, newest first.
   * @param {string[]} texts
   * @param {Map<number, number>} ends ends of the partitions whose earlier records are still arriving; finished ones are removed
   */
  add(texts, ends) {
    for (const text of texts) {
      /** @type {Entry | null} */
      const record = ends.size ? JSON.parse(text) : null;
      const left = record ? (ends.get(record.partition) ?? 0) - Number(record.offset) : 0;
      if (record && left <= 1) ends.delete(record.partition);
      if (record && left > 0) this.#earlier.push({ ms: Date.parse(record.timestamp) || 0, text });
      else this.#live.push(text);
    }
    this.#live = this.#live.slice(-KEPT);
    return this.#earlier.sort((a, b) => a.ms - b.ms).map(({ text }) => text).concat(this.#live).slice(-KEPT).reverse();
  }
}

/** @type {(path: string, name: string) => void} */
function send(path, name) {
  const [key, value] = [h("input", { autofocus: true }), h("textarea", { rows: 6 })];
  async function submit() {
    if (!isSignedIn()) {
      const line = JSON.stringify({ key: key.value || undefined, value: value.value });
      return insteadType(`printf '%s\\n' ${quoted(line)} | prkdb produce --format jsonl -- ${quoted(name)}`);
    }
    /** @type {Entries} */
    const { items } = await call(path, { key: key.value }, { method: "POST", body: value.value });
    return h("p", {}, `Appended to partition ${items[0].partition} at offset ${count(items[0].offset)}.`);
  }
  dialog("Send a record", form(isSignedIn() ? "Send" : "Show the command", submit, field("Key (optional)", key), field("Value", value)));
}

/** @type {(view: import("./view.js").View, name: string) => HTMLElement[]} */
export function tail({ signal }, name) {
  const path = `${collectionPath(name)}/records`;
  const list = recordTable(path, "No records yet. They appear here as they arrive.");
  /** @type {string[]} the last records as JSON, newest first */
  let kept = [];
  /** @type {string[] | null} the same at the moment of the pause */
  let paused = null;
  let [received, skipped, isDue] = [0, 0, false];
  const [state, errors] = [h("span", { class: "note", id: "received" }), h("div", { role: "alert" })];
  const toggle = button("Pause", () => turn(paused ? null : kept, 0), "primary");
  const newer = button("Newer", () => turn(paused, skipped - PAGE_ROWS));
  const older = button("Older", () => turn(paused ?? kept, skipped + PAGE_ROWS));

  /** @type {(records: string[] | null, skip: number) => void} */
  function turn(records, skip) {
    [paused, skipped] = [records, skip];
    const all = paused ?? kept;
    list.show(all.slice(skip, skip + PAGE_ROWS).map((text) => JSON.parse(text)));
    refresh(toggle, paused ? "Resume" : "Pause");
    newer.disabled = skip === 0;
    older.disabled = skip + PAGE_ROWS >= all.length;
  }

  function redraw() {
    isDue = false;
    refresh(state, `${count(String(received))} received, newest first`, received > KEPT && `; the last ${count(KEPT)} are kept`);
    if (!paused) turn(null, 0);
  }

  const recent = new Recent();
  let [after, ends] = ["", new Map()];
  /** @param {AbortSignal} turn */
  async function follow(turn) {
    if (!after) ({ after, ends } = await nearEnd(name, turn));
    for await (const chunk of events(path, { after, preview: PREVIEW_BYTES }, turn)) {
      const records = chunk.map((event) => event.data).filter(Boolean);
      after = chunk.at(-1)?.id ?? after;
      received += records.length;
      kept = recent.add(records, ends);
      if (!isDue) setTimeout(redraw, REDRAW_MS);
      isDue = true;
      refresh(errors);
      // Lets clicks through while chunks keep coming.
      await pause(0);
    }
  }

  (async () => {
    for (let turn; !signal.aborted; ) {
      if (!turn || turn.aborted) {
        const waiting = h("p", { class: "old" }, "Paused because other tabs are following records. Click on this page to resume.");
        turn = await streamTurn(signal, () => refresh(errors, waiting));
        refresh(errors);
      }
      const error = await follow(turn).catch((/** @type {unknown} */ error) => error);
      if (turn.aborted) continue;
      if (error instanceof ApiError) {
        refresh(errors, failure(error));
        if (!error.retryable) return;
      }
      await pause(REFRESH_MS);
    }
  })();
  const [sending, obstacle] = [button("Send a record", () => send(path, name)), h("span", { class: "note" })];
  /** @param {string} reason */
  function disableSending(reason) {
    sending.disabled = true;
    refresh(obstacle, reason);
  }
  if (isSignedIn() && !hasLevel(["writer", "owner"], name, true)) disableSending(`Sending needs the role writer:${name}.`);
  // The stream reports why a collection cannot be read.
  call(collectionPath(name), {}, { signal }).then((found) => found.mirror && disableSending("A mirror is read-only."), () => {});
  return [h("div", { class: "bar" }, toggle, newer, older, state, sending, obstacle), errors, list.element];
}
