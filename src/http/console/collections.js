// The list of collections, and the frame and the settings of one.

import { call, collectionPath } from "./api.js";
import { Trends } from "./chart.js";
import { badge, command, facts, h, refresh, table } from "./dom.js";
import { find } from "./find.js";
import { count, duration, quoted, size, time } from "./format.js";
import { groupList, groupProblems } from "./groups.js";
import { keys } from "./keys.js";
import { mirrorMark, mirrorNote, mirrors } from "./mirrors.js";
import { tail } from "./tail.js";
import { poll, problem, searchable } from "./view.js";

/** @typedef {import("./view.js").View} View */
/** @typedef {Record<"name" | "partitions" | "keys" | "size_bytes" | "log_end" | "retention", string>} Summary */
/** @typedef {Record<"partition" | "shard" | "leader" | "log_start" | "log_end" | "size_bytes" | "writes_per_second" | "from" | "to" | "state", string>} Partition */
/** @typedef {{ partitions: Partition[] } & Record<string, string | null>} Description */

/** The settings page lists so many partitions. */
const PARTITIONS_SHOWN = 1000;

/** @param {View} view */
export function collections(view) {
  const [ends, sizes] = [new Trends(), new Trends()];
  /** @param {Summary} item */
  const name = (item) => item.name;
  /** @type {Map<string, import("./mirrors.js").Mirror>} */
  let mirrored = new Map();
  /** @type {Summary[] | undefined} */
  let shown;
  /** @param {Summary} item */
  function title(item) {
    const [link, mirror] = [h("a", { href: `#/${collectionPath(item.name)}/tail` }, item.name), mirrored.get(item.name)];
    return mirror ? h("span", {}, link, mirrorMark(mirror)) : link;
  }
  const list = table("No collection matches.", name, [
    ["Name", title, "wide"],
    ["Retention", (item) => item.retention],
    ["Partitions", (item) => count(item.partitions), "number"],
    ["Records written", (item) => count(item.log_end), "number"],
    ["Keys", (item) => count(item.keys), "number"],
    ["Size", (item) => size(item.size_bytes), "number"],
    ["Records/s", (item) => count(ends.rate(item.name)), "number"],
    ["Growth/s", (item) => size(sizes.rate(item.name)), "number"],
  ]);
  /** @param {Summary[]} items */
  function show(items) {
    ends.add(items.map((item) => [item.name, item.log_end]));
    sizes.add(items.map((item) => [item.name, item.size_bytes]));
    list.show((shown = items));
  }
  poll(view.signal, async () => {
    mirrored = (await mirrors(view.signal)) ?? mirrored;
    if (shown) list.show(shown);
  });
  const source = { path: "collections", parameter: "search", title: "Search collections" };
  return [h("h1", {}, "Collections"), searchable(view, source, { ...list, show })];
}

/** @type {(view: View, name: string) => HTMLElement[]} */
function settings({ signal }, name) {
  const summary = h("div");
  /** @param {Partition} item */
  const number = (item) => item.partition;
  const partitions = table("", number, [
    ["Partition", number],
    ["Shard", (item) => item.shard],
    ["Leader", (item) => item.leader && `node ${item.leader}`],
    ["First offset", (item) => count(item.log_start), "number"],
    ["End", (item) => count(item.log_end), "number"],
    ["Size", (item) => size(item.size_bytes), "number"],
    ["Writes/s", (item) => count(item.writes_per_second), "number"],
    ["From key", (item) => item.from],
    ["To key", (item) => item.to],
    ["State", (item) => badge(item.state)],
  ]);
  const title = h("h2");
  const errors = poll(signal, async () => {
    /** @type {Description} */
    const found = await call(collectionPath(name));
    refresh(summary, facts([
      ["Key index", found.key_index],
      ["Partitioner", found.partitioner],
      ["Cleanup", found.cleanup],
      ["Time to live", duration(found.ttl_ms)],
      ["Retention by age", duration(found.retention_ms)],
      ["Retention by size", size(found.retention_bytes)],
      ["Created", time(found.created)],
    ]));
    refresh(title, found.partitions.length > PARTITIONS_SHOWN ? `First ${PARTITIONS_SHOWN} of ${found.partition_count} partitions` : "Partitions");
    partitions.show(found.partitions.slice(0, PARTITIONS_SHOWN));
  });
  return [errors, summary, title, partitions.element, h("h2", {}, "To change a setting"), command(`prkdb collection alter ${quoted(name)} --help`)];
}

/**
 * Shows a mirror's progress, a quota that refuses writes, and the problems of the collection's groups.
 * @type {(view: View, name: string) => HTMLElement}
 */
function problems({ signal }, name) {
  const [mark, others] = [h("div"), h("div")];
  // Its errors are not shown, because the tab itself reports why a collection cannot be read.
  poll(signal, async () => {
    /** @type {Promise<{ items: import("./groups.js").Summary[] }>} */
    const groups = call("groups", { collection: name }, { signal }).catch(() => ({ items: [] }));
    /** @type {Description} */
    const { full_quota, mirror: isMirror, name: spelled } = await call(collectionPath(name), {}, { signal });
    // The other requests can wait long for a quorum.
    if (!isMirror || !mark.hasChildNodes()) refresh(mark, isMirror && mirrorNote(undefined));
    if (isMirror) refresh(mark, mirrorNote((await mirrors(signal))?.get(spelled ?? name)));
    const quota = full_quota && problem("critical", `The space quota '${full_quota}' is used up, so this collection refuses new records.`, "prkdb quota list");
    refresh(others, quota, ...groupProblems((await groups).items));
  });
  return h("div", { id: "problems" }, mark, others);
}

/** @type {(view: View, name: string, tab?: string) => HTMLElement[]} */
export function collection(view, name, tab) {
  const tabs = Object.entries({ Tail: tail, Find: find, Keys: keys, Groups: groupList, Settings: settings });
  const [current, page] = tabs.find(([title]) => title.toLowerCase() === tab) ?? tabs[0];
  const links = tabs.map(([title]) =>
    h("a", { href: `#/${collectionPath(name)}/${title.toLowerCase()}`, "aria-current": title === current && "page" }, title));
  /** @param {Description} found */
  function omitKeysWithoutIndex(found) {
    if (found.key_index !== "off" || view.signal.aborted) return;
    links.find((link) => link.textContent === "Keys")?.remove();
    if (page === keys) location.replace(links[0].href);
  }
  // The tab itself reports why a collection cannot be read.
  call(collectionPath(name), {}, { signal: view.signal }).then(omitKeysWithoutIndex, () => {});
  return [h("h1", {}, name), problems(view, name), h("nav", { class: "tabs", "aria-label": "Collection" }, ...links), ...page(view, name)];
}
