// The nodes of the cluster.

import { badge, facts, h, refresh, table } from "./dom.js";
import { count, duration, size, time } from "./format.js";
import { onStatus } from "./status.js";

/** @param {import("./status.js").Member} member */
const id = (member) => member.node;

/** @param {import("./view.js").View} view */
export function cluster({ signal }) {
  const summary = h("div");
  const nodes = table("No node answers.", id, [
    ["Node", id],
    ["Address", (node) => node.address, "long"],
    ["Health", (node) => badge(node.health)],
    ["Role", (node) => node.role],
    ["Leads", (node) => node.leads && `${node.leads} of ${node.shards} shards`],
    ["Version", (node) => node.version],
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
  return [h("h1", {}, "Cluster"), summary, h("h2", {}, "Nodes"), nodes.element, h("h2", {}, "Certificates"), certificates.element];
}
