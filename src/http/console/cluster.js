// The nodes of the cluster, its shards, its open transactions, and its clients.

import { call } from "./api.js";
import { badge, facts, h, refresh, table } from "./dom.js";
import { count, duration, size, time } from "./format.js";
import { mayMonitor } from "./session.js";
import { onStatus } from "./status.js";
import { data } from "./value.js";
import { poll } from "./view.js";

/** @typedef {Record<"shard" | "state" | "partitions" | "size_bytes", string> & { leader: string | null, nodes: string[], racks: (string | null)[] }} Shard */
/** @typedef {Record<"id" | "state" | "age_ms" | "timeout_ms" | "partitions", string> & { owner: string | null }} Transaction */
/** @typedef {Record<"node" | "id" | "user" | "address" | "protocol" | "name" | "age_ms" | "in_bytes" | "out_bytes" | "throttled_ms", string>} Client */

const ROWS_MAX = 100;
/** A user or an address of up to this length stays on one line, however long a name beside it is. */
const UNBROKEN_MAX = 20;

/** @param {import("./status.js").Member} member */
const id = (member) => member.node;

/**
 * Makes a part of the page that shows the first rows of a list of the API. It fails and turns grey by itself.
 * @template Item
 * @param {AbortSignal} signal
 * @param {{ title: string, path: string, order: (a: Item, b: Item) => number }} source
 * @param {{ element: HTMLElement, show: (items: Item[]) => void }} list
 */
function part(signal, { title, path, order }, list) {
  const more = h("p", { class: "note", hidden: true });
  const lacking = h("p", { class: "note", hidden: true });
  const errors = poll(signal, async () => {
    /** @type {import("./api.js").List<Item> & { silent_nodes?: string[] }} */
    const { items, silent_nodes: silent = [] } = await call(path);
    lacking.hidden = silent.length === 0;
    refresh(lacking, `Without the rows of node ${silent.join(", ")}, which did not respond.`);
    list.show(items.sort(order).slice(0, ROWS_MAX));
    more.hidden = items.length <= ROWS_MAX;
    refresh(more, `The first ${ROWS_MAX} of ${count(String(items.length))}.`);
  });
  return h("section", { class: "part", id: path }, h("h2", {}, title), errors, list.element, more, lacking);
}

/**
 * Shows the nodes of a shard by rack, so that a rack with too many of them stands out.
 * @param {Shard} shard
 */
function byRack({ nodes, racks }) {
  if (racks.every((rack) => rack === null)) return null;
  const names = [...new Set(racks)].sort();
  return h("div", { class: "racks" }, ...names.map((name) =>
    h("span", {}, data(name), h("small", {}, `(${nodes.filter((_, index) => racks[index] === name).join(", ")})`))));
}

/** @param {AbortSignal} signal */
function shards(signal) {
  /** @param {Shard} item */
  const number = (item) => item.shard;
  const list = table("The cluster has no shards yet.", number, [
    ["Shard", number, "short"],
    ["State", (item) => badge(item.state), "long"],
    ["Leader", (item) => item.leader, "short"],
    ["Nodes", (item) => item.nodes.join(", "), "short"],
    ["Racks", byRack, "wide"],
    ["Partitions", (item) => count(item.partitions), "number"],
    ["Size", (item) => size(item.size_bytes), "number"],
  ]);
  return part(signal, { title: "Shards", path: "shards", order: (a, b) => Number(a.shard) - Number(b.shard) }, list);
}

/** @param {AbortSignal} signal */
function transactions(signal) {
  /** @param {Transaction} item */
  const name = (item) => item.id;
  const list = table("No Kafka client has an open transaction.", name, [
    ["Id", (item) => data(item.id), "wide"],
    ["State", (item) => badge(item.state)],
    ["Owner", (item) => item.owner],
    ["Partitions", (item) => item.partitions || null, "wide"],
    ["Open for", (item) => duration(item.age_ms), "number"],
    ["Timeout", (item) => duration(item.timeout_ms), "number"],
  ]);
  return part(signal, { title: "Open transactions", path: "transactions", order: (a, b) => Number(b.age_ms) - Number(a.age_ms) }, list);
}

/** @param {string} text */
const unbroken = (text) => h("span", { class: text.length <= UNBROKEN_MAX ? "short" : undefined }, text);

/** @param {AbortSignal} signal */
function clients(signal) {
  /** @param {Client} item */
  const key = (item) => `${item.node}/${item.id}`;
  /** @param {Client} item */
  const traffic = (item) => Number(item.in_bytes) + Number(item.out_bytes);
  const list = table("No client is connected.", key, [
    ["Node", (item) => item.node, "short"],
    ["User", (item) => unbroken(item.user)],
    ["Address", (item) => unbroken(item.address)],
    ["Protocol", (item) => item.protocol, "short"],
    ["Name", (item) => item.name ? data(item.name) : null, "wide"],
    ["Age", (item) => duration(item.age_ms), "number"],
    ["In", (item) => `${size(item.in_bytes)}/s`, "number"],
    ["Out", (item) => `${size(item.out_bytes)}/s`, "number"],
    ["Throttled", (item) => item.throttled_ms === "0" ? null : duration(item.throttled_ms), "number"],
  ]);
  return part(signal, { title: "Clients", path: "clients", order: (a, b) => traffic(b) - traffic(a) }, list);
}

/** @param {import("./view.js").View} view */
export function cluster({ signal }) {
  const summary = h("div");
  const nodes = table("No node answers.", id, [
    ["Node", id, "short"],
    ["Address", (node) => node.address, "wide"],
    ["Health", (node) => badge(node.health)],
    ["Role", (node) => (node.role === "learner" ? "standby" : node.role), "short"],
    ["Leads", (node) => node.leads && `${node.leads} of ${node.shards} shards`, "short"],
    ["Version", (node) => node.version, "short"],
    ["Lag", (node) => count(node.lag), "number"],
    ["Disk used", (node) => size(node.disk_used_bytes), "number"],
    ["Disk free", (node) => size(node.disk_free_bytes), "number"],
    ["Up for", (node) => duration(node.uptime_ms), "number"],
  ]);
  const certificates = table("No node has a cluster key, so connections are not encrypted. To begin: prkdb auth init", id, [
    ["Node", id],
    ["Authority expires", (node) => time(node.authority_certificate_expires)],
    ["Node certificate expires", (node) => time(node.node_certificate_expires)],
    ["Own certificate expires", (node) => time(node.file_certificate_expires)],
  ]);
  onStatus(signal, (status) => {
    refresh(summary, facts([["State", badge(status.cluster.state)], ["Shards", status.cluster.shards], ["Id", status.cluster.id]]));
    nodes.show(status.nodes);
    certificates.show(status.nodes.filter((node) => node.node_certificate_expires));
  });
  return [h("h1", {}, "Cluster"), summary, h("h2", {}, "Nodes"), nodes.element, shards(signal), mayMonitor() && transactions(signal),
    clients(signal), h("h2", {}, "Certificates"), certificates.element];
}
