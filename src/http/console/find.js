// The page that finds records by offset, time, key or text. Its address names the search and the page, so it can be shared.

import { ApiError, call, collectionPath, noAnswer, request, search } from "./api.js";
import { button, field, h, refresh } from "./dom.js";
import { count, groupedDigits, plainTime } from "./format.js";
import { recordTable } from "./records.js";
import { distance, parsed, searchPage, written } from "./search.js";
import { PREVIEW_BYTES } from "./value.js";
import { failure, problem } from "./view.js";

/** @typedef {import("./search.js").Position} Position */
/** @typedef {Record<string, string>} Asked the fields of the form; `after` or `before` and `id` once a page is known */

const PARTITIONS_MAX = 1024;
const ID = "Prkdb-Collection-Id";

/** @param {string} message */
const wrong = (message) => new ApiError({ code: "invalid_argument", message });

/**
 * Returns the id of a collection, and the bounds of the partitions that are asked for. A link to a former collection is refused.
 * @type {(name: string, asked: Asked, signal: AbortSignal) => Promise<{ id: string, first: Position, end: Position }>}
 */
async function bounds(name, asked, signal) {
  const response = await request(collectionPath(name), {}, { signal, headers: asked.id ? { [ID]: asked.id } : {} });
  /** @type {import("./collections.js").Description} */
  const { partitions } = await response.json().catch(() => Promise.reject(noAnswer()));
  const chosen = partitions.filter((item) => !asked.partition || Number(item.partition) === Number(asked.partition));
  if (!chosen.length) throw wrong(`The collection has the partitions 0 to ${partitions.length - 1}.`);
  if (chosen.length > PARTITIONS_MAX) throw wrong(`Select a partition: a search reads at most ${count(String(PARTITIONS_MAX))}.`);
  /** @param {"log_start" | "log_end"} bound */
  const position = (bound) => new Map(chosen.map((item) => [Number(item.partition), Number(item[bound])]));
  return { id: response.headers.get(ID) ?? "", first: position("log_start"), end: position("log_end") };
}

/**
 * Returns where a search starts, which may be outside of the bounds.
 * @type {(path: string, asked: Asked, end: Position, signal: AbortSignal) => Promise<{ wanted: Position, warning?: string }>}
 */
async function startOf(path, { after, before, at, partition }, end, signal) {
  if (after || before) return { wanted: parsed(after || before) };
  if (!at || at === "latest") return { wanted: end };
  // Thirteen digits are milliseconds since 1970. Offsets have more after a restore or a recovery.
  const offset = groupedDigits(at) ?? (/^\d+$/.test(at) && at.length !== 13 ? at : null);
  if (offset) {
    const last = Math.max(...end.values());
    if (Number(offset) > last) {
      throw wrong(`Offset ${count(offset)} is beyond the end, which is at ${count(String(last))}. To find a time, write a date, such as 2024-01-15 14:00.`);
    }
    // The gap of a restore makes every Unix time a valid offset.
    const mayBeTime = /^\d{10}$/.test(at) && String(last).length > 13;
    const warning = mayBeTime ? `${at} was read as an offset. To find a time, write a date, such as 2024-01-15 14:00.` : undefined;
    return { wanted: new Map([...end.keys()].map((number) => [number, Number(offset)])), warning };
  }
  /** @type {import("./records.js").Entries} */
  const { items, next = "" } = await call(path, { from: plainTime(at), partition, limit: 1, preview: 0 }, { signal });
  const found = items.map((item) => /** @type {const} */ ([item.partition, Number(item.offset)]));
  return { wanted: new Map([...parsed(next), ...found]) };
}

/** @type {(view: import("./view.js").View, name: string) => HTMLElement[]} */
export function find(view, name) {
  const path = `${collectionPath(name)}/records`;
  /** @type {(parameter: string, placeholder: string, type?: string) => HTMLInputElement} */
  const input = (parameter, placeholder, type) => h("input", { name: parameter, placeholder, type, value: view.query.get(parameter) ?? "" });
  const inputs = [input("at", "latest"), input("partition", "all"), input("key", "any"), input("text", "any", "search")];
  const titles = ["Offset, earliest, -2h, or a time in UTC", "Partition", "Key", "Text in key, value or header"];
  const [list, state, progress] = [recordTable(path, "No record was found."), h("span", { class: "note", id: "searched" }), h("progress")];
  const errors = h("div", { "aria-live": "polite" });
  let running = new AbortController();
  /** @type {{ earlier?: Asked, later?: Asked }} */
  let neighbours = {};
  const [earlier, later] = [button("Earlier", () => go(neighbours.earlier)), button("Later", () => go(neighbours.later))];
  const stop = button("Stop", () => running.abort());
  const address = (/** @type {Asked} */ asked) => location.hash.split("?")[0] + search(asked);

  /** @type {(asked: Asked, signal: AbortSignal, isShown: () => boolean) => Promise<void>} */
  async function load(asked, signal, isShown) {
    const { id, first, end } = await bounds(name, asked, signal);
    const { wanted, warning } = await startOf(path, asked, end, signal);
    signal.throwIfAborted();
    refresh(errors, warning && problem("degraded", `Warning: ${warning}`));
    const start = new Map([...first].map(([number, low]) => [number, Math.max(low, Math.min(wanted.get(number) ?? low, end.get(number) ?? low))]));
    const isForward = Boolean(asked.after || (!asked.before && asked.at && asked.at !== "latest"));
    const from = (/** @type {string} */ side, /** @type {Position} */ position) => ({ ...asked, after: "", before: "", [side]: written(position), id });
    history.replaceState(null, "", address(from(isForward ? "after" : "before", start)));

    const limit = isForward ? end : first;
    const total = distance(start, limit);
    const share = (/** @type {number} */ searched) => `${count(String(searched))} of ${count(String(total))} ${isForward ? "later" : "earlier"} offsets`;
    const query = { partition: asked.partition, key: asked.key, contains: asked.text, preview: PREVIEW_BYTES };
    const source = { path, query, options: { signal, headers: /** @type {Record<string, string>} */ (id ? { [ID]: id } : {}) } };
    const { records, reached } = await searchPage(source, { start, limit, isForward }, (searched, found) => {
      Object.assign(progress, { max: total, value: searched });
      refresh(state, `Searched ${share(searched)}, found ${found}`);
    });
    if (!isShown()) return;
    list.show(records);
    list.element.hidden = false;
    const searched = asked.key || asked.text ? `${signal.aborted ? "Stopped after" : "Searched"} ${share(distance(start, reached))}. ` : "";
    refresh(state, `${searched}${records.length} shown, the oldest first.`);
    const [low, high] = isForward ? [start, reached] : [reached, start];
    neighbours = { earlier: from("before", low), later: from("after", high) };
    [earlier.disabled, later.disabled] = [distance(first, low) === 0, distance(high, end) === 0];
  }

  /** @param {Asked} asked */
  async function show(asked) {
    running.abort();
    const own = (running = new AbortController());
    const isShown = () => own === running && !view.signal.aborted;
    refresh(errors);
    refresh(state, "Searching…");
    progress.removeAttribute("value");
    [stop.hidden, progress.hidden, list.element.hidden, earlier.disabled, later.disabled] = [false, false, true, true, true];
    await load(asked, AbortSignal.any([own.signal, view.signal]), isShown).catch((error) => {
      if (!isShown()) return;
      refresh(state, own.signal.aborted && "Stopped.");
      refresh(errors, !own.signal.aborted && failure(error));
    });
    if (isShown()) stop.hidden = progress.hidden = true;
  }

  /** @param {Asked} [asked] */
  function go(asked = {}) {
    history.pushState(null, "", address(asked));
    show(asked);
  }

  const fields = h("form", {}, ...inputs.map((one, index) => field(titles[index], one)), h("button", { class: "primary" }, "Search"));
  fields.addEventListener("submit", (event) => {
    event.preventDefault();
    go(Object.fromEntries(inputs.map((one, index) => [one.name, index < 2 ? one.value.trim() : one.value])));
  });
  show(Object.fromEntries(view.query));
  return [fields, h("div", { class: "bar" }, earlier, later, state, progress, stop), errors, list.element];
}
