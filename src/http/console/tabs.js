// Shares event streams among tabs. A browser opens six connections to a node, and a stream keeps one for good.

const STREAMS_MAX = 3;

const others = new BroadcastChannel("prkdb-streams");
const own = Math.random();
/** @type {Set<number>} the tabs that have opened a stream since this one did */
const newer = new Set();
const changes = new EventTarget();
const changed = () => changes.dispatchEvent(new Event("change"));

others.addEventListener("message", ({ data }) => {
  newer.add(data);
  changed();
});
document.addEventListener("visibilitychange", () => {
  newer.clear();
  changed();
});
for (const name of ["focus", "pointerdown", "keydown", "hashchange"]) {
  addEventListener(name, () => {
    if (newer.size < STREAMS_MAX) return;
    newer.clear();
    changed();
  });
}

const mayStream = () => !document.hidden && newer.size < STREAMS_MAX;

/**
 * Waits until this tab may open a stream. Returns a signal that ends when the tab is hidden, or has to give way to others.
 * @param {AbortSignal} signal ends the turn too
 * @param {() => void} onWait
 */
export async function streamTurn(signal, onWait) {
  while (!mayStream() && !signal.aborted) {
    onWait();
    await new Promise((resolve) => changes.addEventListener("change", resolve, { once: true }));
  }
  if (signal.aborted) return signal;
  const turn = new AbortController();
  const ended = AbortSignal.any([signal, turn.signal]);
  changes.addEventListener("change", () => mayStream() || turn.abort(), { signal: ended });
  newer.clear();
  others.postMessage(own);
  return ended;
}
