// Consumer groups: their lag, their members, and the reset of their offsets.

import { call, collectionPath, search } from "./api.js";
import { Trends, chart, lines } from "./chart.js";
import { badge, field, h, refresh, replace, table } from "./dom.js";
import { count, duration, plainTime, quoted, time } from "./format.js";
import { hasLevel, insteadType, isSignedIn } from "./session.js";
import { data } from "./value.js";
import { form, poll, problem, searchable } from "./view.js";

/** @typedef {import("./view.js").View} View */
/** @typedef {Record<"group" | "state" | "members" | "out_of_range" | "missing_offsets" | "last_commit", string> & { collections: string[], lag: string | null }} Summary */
/** @typedef {Record<"collection" | "partition", string> & Record<string, string | null>} Partition */
/** @typedef {Record<"member" | "instance" | "client" | "silent_ms", string> & { partitions: string[] }} Member */

/** @param {Partition} item */
const place = (item) => `${item.collection}/${item.partition}`;

/**
 * Returns the address of the records from the committed offset on. `at` fills the form, where a long number would be a time.
 * @param {Partition} item
 */
const unreadRecords = ({ collection, partition, current }) =>
  `#/${collectionPath(collection)}/find${search({ partition, at: current ?? "earliest", after: current && `${partition}:${current}` })}`;

/**
 * Returns the lag of a group or a partition. Removed records and partitions without an offset are not part of it, so both are marked.
 * @param {Summary | Partition} item
 */
function lag(item) {
  /** @type {(state: string, text: string, title: string) => HTMLElement} */
  const mark = (state, text, title) => h("span", {}, h("span", { class: "badge", "data-state": state, title }, text), ` ${count(item.lag) ?? ""}`);
  if (Number(item.out_of_range)) return mark("critical", "out of range", "Unread records were removed, or the offset is beyond the end. Reset the group.");
  const isMissing = Number("missing_offset" in item ? item.missing_offset : item.missing_offsets);
  return isMissing ? mark("degraded", "missing offset", "The lag omits partitions without an offset, and a Kafka consumer may skip their records.") : count(item.lag);
}

/**
 * Returns the problems of the groups of a collection.
 * @param {Summary[]} items
 */
export function groupProblems(items) {
  /** @type {(field: "out_of_range" | "missing_offsets", severity: string, text: string) => HTMLElement[]} */
  function report(field, severity, text) {
    const found = items.filter((item) => Number(item[field]));
    if (!found.length) return [];
    const others = found.length > 1 ? ` ${found.length - 1} more of its groups have this problem.` : "";
    return [problem(severity, `Group ${found[0].group} ${text}.${others}`, `prkdb consumer lag -- ${quoted(found[0].group)}`)];
  }
  return [
    ...report("out_of_range", "critical", "is out of range in this collection, so it may have lost unread records"),
    ...report("missing_offsets", "degraded", "has a missing offset in this collection, so it may skip records"),
  ];
}

/** @type {(lags: Trends, name: string) => HTMLElement | null} */
function trend(lags, name) {
  const rate = lags.rate(name);
  if (rate === null) return null;
  const words = rate === 0 ? "steady" : `${rate > 0 ? "growing" : "shrinking"} by ${count(Math.abs(rate))}/s`;
  return h("span", { class: "trend" }, lines([lags.of(name)]), words);
}

/**
 * Lists all groups, or those of one collection with their lag in it. The largest lag comes first.
 * @type {(view: View, collection?: string) => HTMLElement[]}
 */
export function groupList(view, collection) {
  const lags = new Trends();
  /** @param {Summary} item */
  const name = (item) => item.group;
  const list = table(`No group matches. To start one: prkdb consume ${collection ? quoted(collection) : "COLLECTION"} --group NAME`, name, [
    ["Group", (item) => h("a", { href: `#/groups/${encodeURIComponent(item.group)}` }, data(item.group)), "wide"],
    ["State", (item) => badge(item.state)],
    ["Collections", (item) => item.collections.join(", ")],
    ["Members", (item) => count(item.members), "number"],
    ["Lag", lag, "number"],
    ["Trend", (item) => trend(lags, item.group)],
    ["Last commit", (item) => time(item.last_commit), "long"],
  ]);
  /** @param {Summary[]} items */
  function show(items) {
    lags.add(items.filter((item) => item.lag !== null).map((item) => [item.group, Number(item.lag)]));
    list.show(items);
  }
  /** @type {(a: Summary, b: Summary) => number} */
  const order = (a, b) => Number(b.lag ?? -1) - Number(a.lag ?? -1);
  return [searchable(view, { path: "groups", parameter: "search", title: "Search groups", query: { collection }, order }, { ...list, show })];
}

/** @param {View} view */
export const groups = (view) => [h("h1", {}, "Groups"), ...groupList(view)];

/**
 * Asks for the plan of a reset, and shows it with the button that carries out exactly that plan.
 * @type {(name: string, collection: string, to: string) => Promise<HTMLElement>}
 */
async function planned(name, collection, to) {
  /** @type {(body: object) => Promise<{ items: Partition[], plan: object, changed: boolean, timestamp_ms: string | null }>} */
  const post = (body) => call("groups/-/reset", { name }, { method: "POST", body: JSON.stringify(body) });
  const { items, plan, timestamp_ms } = await post({ collection, to });
  const steps = table("The plan is empty.", place, [
    ["Partition", place, "wide"],
    ["Offset now", (item) => count(item.current), "number"],
    ["New offset", (item) => count(item.new), "number"],
    ["Lag now", (item) => count(item.lag_before), "number"],
    ["Lag after", (item) => count(item.lag_after), "number"],
    ["Note", (item) => item.note],
  ]);
  steps.show(items);
  const moment = timestamp_ms && new Date(Number(timestamp_ms)).toISOString();
  const target = moment ? `--to-datetime ${moment}` : `--to-${to}`;
  const understood = moment && h("p", {}, `The group continues with the first records at or after ${time(moment)}.`);
  const result = h("div", { id: "plan" }, understood, steps.element);
  async function carryOut() {
    const { changed } = await post({ plan });
    replace(result, understood, steps.element, h("p", {}, changed ? "The offsets were reset." : "Nothing had to be changed."));
  }
  const line = `prkdb reset-offset --topic=${quoted(collection)} ${target} -- ${quoted(name)}`;
  if (!isSignedIn()) result.append(insteadType(line));
  else if (hasLevel(["owner"], name)) result.append(form("Reset as planned", carryOut));
  else result.append(h("button", { disabled: true }, "Reset as planned"), h("p", { class: "note" }, `A reset needs the role owner:${name}.`));
  return result;
}

/** @type {(view: View, name: string) => HTMLElement[]} */
export function group({ signal }, name) {
  const partitions = table("The group has no committed offsets.", place, [
    ["Partition", (item) => h("a", { href: unreadRecords(item) }, place(item)), "wide"],
    ["Member", (item) => [item.member, item.transaction && `waits for transaction ${item.transaction}`].filter(Boolean).join(", ") || null],
    ["Last commit", (item) => time(item.committed), "long"],
    ["Offset", (item) => count(item.current), "number"],
    ["End", (item) => count(item.log_end), "number"],
    ["Lag", lag, "number"],
  ]);
  /** @param {Member} item */
  const id = (item) => item.member;
  const members = table("No member is connected.", id, [
    ["Member", id, "wide"],
    ["Instance", (item) => item.instance],
    ["Client", (item) => item.client],
    ["Partitions", (item) => item.partitions.join(", ")],
    ["Silent for", (item) => duration(item.silent_ms), "number"],
  ]);
  const [lags, picture, collection] = [new Trends(), h("div"), h("select", { required: true })];
  const errors = poll(signal, async () => {
    /** @type {{ items: Partition[], members: Member[] }} */
    const found = await call("groups/-", { name });
    partitions.show(found.items);
    members.show(found.members);
    if (found.items.some((item) => item.lag !== null)) lags.add([[name, found.items.reduce((sum, item) => sum + Number(item.lag), 0)]]);
    refresh(picture, chart("Lag since this page was opened", (records) => count(records?.toString()), { records: lags.of(name) }));
    refresh(collection, ...[...new Set(found.items.map((item) => item.collection))].map((one) => h("option", {}, one)));
  });
  const to = h("input", { value: "earliest", required: true });
  const reset = form("Show the plan", () => planned(name, collection.value, plainTime(to.value)),
    field("Collection", collection), field("To: earliest, latest, -2h, or a time in UTC", to));
  return [h("h1", {}, name), errors, picture, h("h2", {}, "Partitions"), partitions.element, h("h2", {}, "Members"), members.element,
    h("h2", {}, "Reset"), reset];
}
