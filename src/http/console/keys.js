// The keys of a collection, searched by prefix.

import { ApiError, base64, call, collectionPath } from "./api.js";
import { h, table } from "./dom.js";
import { count, duration } from "./format.js";
import { PREVIEW_BYTES, data, inspect } from "./value.js";
import { searchable } from "./view.js";

/** @typedef {import("./value.js").Stored & { version: string, partition: string, ttl_ms: string | null }} Row */

/** @param {Row} row */
const keyOf = (row) => row.key_b64 ?? base64(row.key ?? "");

/** @type {(view: import("./view.js").View, name: string) => HTMLElement[]} */
export function keys(view, name) {
  const path = `${collectionPath(name)}/keys`;
  /** @type {Map<string, Row>} */
  let latest = new Map();
  /** @param {Row} listed */
  function open(listed) {
    const row = latest.get(keyOf(listed)) ?? listed;
    inspect("Key and value", [["Version", count(row.version)], ["Partition", row.partition]], row, async () => {
      /** @type {Row} */
      const now = await call(path, { key_b64: keyOf(row) }, { headers: { Accept: "application/json" } });
      if (now.version === row.version) return now;
      throw new ApiError({ code: "version_mismatch", message: "The value has just changed. Open it again." });
    });
  }
  const list = table("No key has this prefix.", keyOf, [
    ["Key", (row) => h("button", { class: "link", click: () => open(row) }, data(row.key, row.key_b64)), "key"],
    ["Value", (row) => data(row.value, row.value_b64), "value"],
    ["Version", (row) => count(row.version), "number"],
    ["Expires in", (row) => duration(row.ttl_ms), "number"],
  ]);
  /** @param {Row[]} rows */
  function show(rows) {
    latest = new Map(rows.map((row) => [keyOf(row), row]));
    list.show(rows);
  }
  const source = { path, parameter: "prefix", title: "Key prefix", query: { preview: PREVIEW_BYTES } };
  return [searchable(view, source, { ...list, show })];
}
