// The state and the lag of mirrors.

import { call } from "./api.js";
import { badge, h } from "./dom.js";
import { count, time } from "./format.js";
import { problem } from "./view.js";

/** @typedef {{ collection: string, state: string, lag: string | null, synced: string | null, error: string | null }} Mirror */

/**
 * Returns the mirrors that are not promoted, by their collection; `null` if they cannot be listed. The page's own request
 * reports why a node fails.
 * @param {AbortSignal} signal
 * @returns {Promise<Map<string, Mirror> | null>}
 */
export async function mirrors(signal) {
  /** @type {{ items: Mirror[] | null }} */
  const { items } = await call("mirrors", {}, { signal }).catch(() => ({ items: null }));
  return items && new Map(items.filter((item) => item.state !== "promoted").map((item) => [item.collection, item]));
}

/** @param {Mirror} mirror */
const lag = (mirror) => (mirror.lag === null ? "unknown" : count(mirror.lag));

/** @param {Mirror} mirror */
export const mirrorMark = (mirror) => h("span", {}, " ", badge(mirror.state === "stalled" ? "stalled mirror" : "mirror"), ` lag ${lag(mirror)}`);

/** @param {Mirror | undefined} mirror its progress, if that is known */
export function mirrorNote(mirror) {
  if (!mirror) return problem("mirror", "This collection is a read-only mirror. Its lag is unknown.");
  const progress = `Its lag is ${lag(mirror)}, and it last had all records at ${time(mirror.synced)}.`;
  if (mirror.state !== "stalled") return problem("mirror", `This collection is a read-only mirror. ${progress}`);
  return problem("degraded", `This mirror has stopped copying${mirror.error ? `: ${mirror.error}` : ""}. ${progress}`, "prkdb mirror list");
}
