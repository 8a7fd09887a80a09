// The state of the cluster: asked once a second for all pages, and shown at their top with its cause first.

import { ApiError, call, noAnswer } from "./api.js";
import { h, refresh } from "./dom.js";
import { clock } from "./format.js";
import { LATE_MS, failure, pause, problem } from "./view.js";

/** @typedef {{ node: string, health: string } & Record<string, string | null | undefined>} Member */
/** @typedef {{ severity: string, node: string | null, message: string, hint: string | null }} Reason */
/** @typedef {{ from: string | null, lag_ms: string }} Archive */
/** @typedef {{ cluster: Record<"id" | "state" | "shards" | "version", string> & { failure_tolerance?: string | null }, nodes: Member[], summary: Reason[], warnings: Omit<Reason, "severity">[], archive?: Archive }} Status */

const EVERY_MS = 1000;
/** Further problems are folded away, so that the page stays in sight. */
const BANNERS_MAX = 3;

const [first, rest, more] = [h("div"), h("div"), h("summary")];
const folded = h("details", { hidden: true }, more, rest);
export const problems = h("div", { role: "status" }, first, folded);

/** @type {Set<(status: Status) => void>} */
const listeners = new Set();
/** @type {Status | undefined} */
let latest;
let updated = 0;

/**
 * Calls `show` with each new status, until `signal` ends.
 * @type {(signal: AbortSignal, show: (status: Status) => void) => void}
 */
export function onStatus(signal, show) {
  listeners.add(show);
  signal.addEventListener("abort", () => listeners.delete(show));
  if (latest) show(latest);
}

/** Only a cluster with a key can have users. */
export const hasClusterKey = () => Boolean(latest?.nodes.some((node) => node.node_certificate_expires));

/** @param {Reason} reason */
function banner({ severity, node, message, hint }) {
  const place = node === null || message.startsWith(`node ${node} `) ? "" : ` on node ${node}`;
  return problem(severity === "warning" ? "degraded" : severity, `${severity}${place}: ${message}`, hint);
}

/** @type {(status: Status | undefined, banners: HTMLElement[]) => void} */
function show(status, banners) {
  latest = status;
  document.body.dataset.cluster = status?.cluster.state ?? (banners.length ? "unknown" : "");
  refresh(first, ...banners.slice(0, BANNERS_MAX));
  refresh(rest, ...banners.slice(BANNERS_MAX));
  refresh(more, `${banners.length - BANNERS_MAX} more`);
  folded.hidden = banners.length <= BANNERS_MAX;
  if (status) listeners.forEach((listener) => listener(status));
}

/** @param {unknown} error */
function showUnknown(error) {
  const element = failure(error);
  if (latest) element.firstElementChild?.append(` All data is out of date. It was loaded at ${clock(updated)}.`);
  const nodes = latest?.nodes.map((node) => ({ ...node, health: "unknown" })) ?? [];
  show(latest && { ...latest, cluster: { ...latest.cluster, state: "unknown" }, nodes }, [element]);
}

/** Follows the status until the cluster asks for credentials, and returns that refusal. */
export async function followStatus() {
  for (let isFirst = true; ; isFirst = false) {
    const next = pause(EVERY_MS);
    if (isFirst || !document.hidden) {
      const late = setTimeout(() => showUnknown(noAnswer()), LATE_MS);
      try {
        /** @type {Status} */
        const status = await call("status");
        updated = Date.now();
        show(status, [...status.summary, ...status.warnings.map((warning) => ({ ...warning, severity: "warning" }))].map(banner));
      } catch (error) {
        if (error instanceof ApiError && error.code === "unauthenticated") {
          show(undefined, []);
          return error;
        }
        showUnknown(error);
      } finally {
        clearTimeout(late);
      }
    }
    await next;
  }
}
