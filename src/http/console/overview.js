// The overview: the cluster's rates and latencies in the last hour.

import { call } from "./api.js";
import { chart } from "./chart.js";
import { badge, facts, h, refresh } from "./dom.js";
import { count, duration, size, time } from "./format.js";
import { mayMonitor } from "./session.js";
import { onStatus } from "./status.js";
import { poll } from "./view.js";

/** @typedef {"records_in" | "records_out" | "bytes_in" | "bytes_out"} Rate */
/** @typedef {"put_seconds" | "get_seconds" | "sync_seconds"} Latency */
/** @typedef {{ time_ms: string } & Record<Rate, number> & Record<Latency, [number, number] | null>} Point */

const HOUR_POINTS = 720;

/** @param {Point[]} points */
function charts(points) {
  /** @type {(value: (point: Point) => number | null) => import("./chart.js").Series} */
  const series = (value) => points.map((point) => [Number(point.time_ms), value(point)]);
  /** @param {Rate} name */
  const rate = (name) => series((point) => point[name]);
  /** @param {Latency} name */
  function latency(name) {
    const [p50, p99] = [0, 1].map((index) => series((point) => point[name] && 1000 * point[name][index]));
    return { p50, p99 };
  }
  return [
    h("div", { class: "charts" },
      chart("Records per second", count, { in: rate("records_in"), out: rate("records_out") }),
      chart("Bytes per second", size, { in: rate("bytes_in"), out: rate("bytes_out") })),
    h("div", { class: "charts" },
      chart("Put latency", duration, latency("put_seconds")),
      chart("Get latency", duration, latency("get_seconds")),
      chart("Disk sync time", duration, latency("sync_seconds"))),
  ];
}

/** @type {(archive: import("./status.js").Archive | undefined) => [string, string][]} */
const archiveFacts = (archive) =>
  archive ? [["Archive reaches back to", time(archive.from)], ["Not archived yet", Number(archive.lag_ms) ? duration(archive.lag_ms) : "nothing"]] : [];

/** @param {import("./view.js").View} view */
export function overview({ signal }) {
  const [summary, figures] = [h("div"), h("div")];
  /** @type {Point[]} */
  let points = [];
  onStatus(signal, ({ cluster, nodes, archive }) => refresh(summary, facts([
    ["State", badge(cluster.state)],
    ["Nodes up", cluster.state === "unknown" ? null : `${nodes.filter((node) => node.health !== "down").length} of ${nodes.length}`],
    ["Nodes that may fail", cluster.failure_tolerance ?? null],
    ["Stored on a node", size(Math.max(...nodes.map((node) => Number(node.disk_used_bytes))))],
    ["Version", cluster.version],
    ...archiveFacts(archive),
  ])));
  if (!mayMonitor()) return [h("h1", {}, "Overview"), summary, h("p", { class: "note" }, "Users with the role monitor also see rates and latencies here.")];
  const [note, missing] = [h("p", { class: "note" }), h("p", { class: "note" })];
  const errors = poll(signal, async () => {
    /** @type {{ missing_nodes: string[], items: Point[] }} */
    const { missing_nodes, items } = await call("history", { since: points.at(-1)?.time_ms, cluster: "true" });
    points = [...points, ...items].slice(-HOUR_POINTS);
    refresh(note, "All nodes, up to an hour back, in steps of 5 seconds. Latencies are those of the slowest node.");
    if (items.length) refresh(missing, missing_nodes.length > 0 && `Missing in the newest figures: node ${missing_nodes.join(", node ")}.`);
    refresh(figures, ...charts(points));
  });
  return [h("h1", {}, "Overview"), summary, errors, note, missing, figures];
}
