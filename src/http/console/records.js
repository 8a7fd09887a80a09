// A table of records, whose rows open the whole record.

import { ApiError, call } from "./api.js";
import { button, table } from "./dom.js";
import { count, time } from "./format.js";
import { data, inspect } from "./value.js";

/** @typedef {import("./value.js").Stored & { partition: number, offset: string, timestamp: string }} Entry */
/** @typedef {import("./api.js").List<Entry>} Entries */

export const PAGE_ROWS = 50;

/** @param {Entry} record */
const place = (record) => `${record.partition}:${record.offset}`;

/** @type {(path: string, record: Entry) => void} */
function open(path, record) {
  const { partition, offset, timestamp } = record;
  inspect("Record", [["Partition", String(partition)], ["Offset", count(offset)], ["Time", timestamp]], record, async () => {
    /** @type {Entries} */
    const { items } = await call(path, { partition, after: place(record), limit: 1 });
    // Another collection may have this name by now.
    const [found] = items;
    if (found?.offset === offset && found.timestamp === timestamp && found.key === record.key) return found;
    throw new ApiError({ code: "offset_out_of_range", message: "The record no longer exists. It was compacted, or its collection was replaced." });
  });
}

/**
 * @param {string} path of the collection's records
 * @param {string} empty the text for a table without rows
 */
export const recordTable = (path, empty) =>
  table(empty, place, [
    ["Partition:offset", (record) => button(place(record), () => open(path, record), "link")],
    ["Time", (record) => time(record.timestamp), "long"],
    ["Key", (record) => data(record.key, record.key_b64), "key"],
    ["Value", (record) => data(record.value, record.value_b64), "value"],
  ]);
