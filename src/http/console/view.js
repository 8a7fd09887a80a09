// What pages share: refreshing, errors, forms, and lists with a search and pages.

import { ApiError, call, search } from "./api.js";
import { button, h, refresh, replace } from "./dom.js";
import { clock } from "./format.js";

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {{ signal: AbortSignal, query: URLSearchParams }} View `signal` ends when the page is left. */

export const REFRESH_MS = 2000;
/** Figures count as old when their refresh takes longer. The node itself waits 1.5 s for other nodes. */
export const LATE_MS = 3000;
const PAGE_ROWS = 100;

/** @param {number} ms */
export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** @type {(severity: string, message: string, hint?: string | null) => HTMLElement} */
export const problem = (severity, message, hint) =>
  h("p", { class: "problem", "data-state": severity }, h("span", {}, message), hint && h("code", {}, hint));

/** @param {unknown} error */
export function failure(error) {
  if (!(error instanceof ApiError)) return problem("critical", String(error));
  const element = problem("critical", error.message, error.hint);
  // The style sheet hides such an error of a refresh while the top of the page shows its cause.
  element.classList.toggle("symptom", Boolean(error.retryable));
  return element;
}

/**
 * Runs `load` now and then regularly, while the page is shown. Returns the element for its errors, and for the
 * note that the figures are old.
 * @param {AbortSignal} signal
 * @param {() => Promise<unknown>} load
 */
export function poll(signal, load) {
  const errors = h("div", { role: "alert" });
  let updated = 0;
  const old = () => h("p", { class: "old" }, updated ? `This data is out of date. It was loaded at ${clock(updated)}.` : "This page cannot be loaded at present.");
  async function once() {
    const late = setTimeout(() => errors.hasChildNodes() || refresh(errors, old()), LATE_MS);
    try {
      await load();
      updated = Date.now();
      refresh(errors);
    } catch (error) {
      refresh(errors, failure(error), (updated > 0 || (error instanceof ApiError && error.retryable)) && old());
    }
    clearTimeout(late);
  }
  (async () => {
    for (let isFirst = true; !signal.aborted; isFirst = false) {
      if (isFirst || !document.hidden) await once();
      await pause(REFRESH_MS);
    }
  })();
  return errors;
}

/**
 * Makes a form that shows the result or the error of `submit` below its button.
 * @param {string} title of the button
 * @param {() => Promise<Child | void>} submit
 * @param {Child[]} fields
 */
export function form(title, submit, ...fields) {
  const result = h("div", { "aria-live": "polite" });
  const element = h("form", {}, ...fields, h("button", { class: "primary" }, title));
  let [isBusy, edits] = [false, 0];
  element.addEventListener("input", () => {
    edits += 1;
    replace(result);
  });
  element.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (isBusy) return;
    isBusy = true;
    const editsBefore = edits;
    const outcome = (await submit().catch(failure)) ?? null;
    replace(result, edits > editsBefore && problem("degraded", "This result is for the values before your last edit."), outcome);
    isBusy = false;
  });
  return h("div", {}, element, result);
}

/**
 * Returns a page of a list that the console sorts, and therefore loads as a whole. `start` is the index of its first item.
 * @template Item
 * @param {string} path
 * @param {import("./api.js").Query} query
 * @param {(a: Item, b: Item) => number} order
 * @param {number} start
 */
async function sortedPage(path, query, order, start) {
  /** @type {Item[]} */
  const all = [];
  /** @type {string | undefined} */
  let after;
  do {
    /** @type {import("./api.js").List<Item>} */
    const page = await call(path, { ...query, after });
    all.push(...page.items);
    after = page.next;
  } while (after);
  const end = start + PAGE_ROWS;
  return { items: all.sort(order).slice(start, end), next: end < all.length ? String(end) : "" };
}

/**
 * Makes a list that the node searches and cuts into pages. Search and page are part of the address.
 * @template Item
 * @param {View} view
 * @param {{ path: string, parameter: string, title: string, query?: import("./api.js").Query, order?: (a: Item, b: Item) => number }} source
 * @param {{ element: HTMLElement, show: (items: Item[]) => void }} list
 */
export function searchable(view, { path, parameter, title, query, order }, list) {
  const value = view.query.get(parameter) ?? "";
  const input = h("input", { type: "search", placeholder: `${title}  ( / )`, "aria-label": title, value });
  /** The beginnings of the pages up to this one. */
  let starts = view.query.getAll("after");
  let next = "";
  const place = () => ({ [parameter]: input.value, after: starts.at(-1) });
  const back = button("Previous", () => go(starts.slice(0, -1)));
  const on = button("Next", () => go([...starts, next]));
  const pages = h("div", { class: "bar", hidden: true }, back, on);
  async function load() {
    const asked = search(place());
    /** @type {import("./api.js").List<Item>} */
    const page = await (order
      ? sortedPage(path, { ...query, ...place() }, order, Number(starts.at(-1)) || 0)
      : call(path, { ...query, ...place(), limit: PAGE_ROWS }));
    if (asked !== search(place())) return;
    list.show(page.items);
    next = page.next ?? "";
    back.disabled = !starts.length;
    on.disabled = !next;
    pages.hidden = back.disabled && on.disabled;
  }
  const errors = poll(view.signal, load);
  /** @param {string[]} to */
  function go(to) {
    starts = to;
    // The address has all earlier pages, so that Previous works after a reload.
    const address = new URLSearchParams(search({ [parameter]: input.value }));
    for (const start of starts) address.append("after", start);
    history.replaceState(null, "", location.hash.split("?")[0] + (address.size ? `?${address}` : ""));
    load().catch((error) => refresh(errors, failure(error)));
  }
  input.addEventListener("input", () => go([]));
  return h("div", {}, h("div", { class: "bar" }, input, pages), errors, list.element);
}
