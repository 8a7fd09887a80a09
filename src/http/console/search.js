// Finds a page of records before or after a position. The node filters ranges of offsets, and this module merges partitions by time.

import { call } from "./api.js";
import { PAGE_ROWS } from "./records.js";

/** @typedef {import("./records.js").Entry} Entry */
/** @typedef {Map<number, number>} Position an offset for each partition */
/** @typedef {{ path: string, query: import("./api.js").Query, options: import("./api.js").Options }} Source */

/** The rows of one answer. A range with more matches is read again in smaller ones. */
const ANSWER_ROWS = 1000;
/** Ranges grow while they take less than this. */
const QUICK_MS = 200;

/** @param {Position} position */
export const written = (position) => [...position].map((pair) => pair.join(":")).join(",");

/** @type {(text: string) => Position} */
export const parsed = (text) => new Map([...text.matchAll(/(\d+):(\d+)/g)].map(([, partition, offset]) => [Number(partition), Number(offset)]));

/** @type {(from: Position, to: Position) => number[]} */
const distances = (from, to) => [...from].map(([partition, offset]) => Math.abs((to.get(partition) ?? offset) - offset));

/** @type {(from: Position, to: Position) => number} */
export const distance = (from, to) => distances(from, to).reduce((sum, part) => sum + part, 0);

/**
 * Returns the matching records of a range, or `null` if they are more than `rowsMax`.
 * @type {(source: Source, from: Position, to: Position, rowsMax: number) => Promise<Entry[] | null>}
 */
async function read({ path, query, options }, from, to, rowsMax) {
  const [found, until] = [/** @type {Entry[]} */ ([]), written(to)];
  for (let after = written(from); after !== until; ) {
    if (found.length >= rowsMax) return null;
    /** @type {import("./records.js").Entries} */
    const { items, next = after } = await call(path, { ...query, after, until }, options);
    found.push(...items);
    if (next === after) break;
    after = next;
  }
  return found;
}

/**
 * Takes a page of the records that are nearest to the start, and moves `reached` back to the first of the others.
 * Each partition keeps its order, whatever its timestamps say.
 * @type {(found: Entry[], reached: Position, isForward: boolean) => Entry[]}
 */
function takePage(found, reached, isForward) {
  const sign = isForward ? 1 : -1;
  /** @type {Map<number, Entry[]>} each with its nearest record last */
  const queues = new Map([...reached.keys()].map((partition) => [partition, []]));
  found.sort((a, b) => sign * (Number(b.offset) - Number(a.offset))).forEach((record) => queues.get(record.partition)?.push(record));
  const heads = () => [...queues.values()].flatMap((queue) => queue.slice(-1));
  const rank = (/** @type {Entry} */ record) => sign * (Date.parse(record.timestamp) || 0);
  const page = [];
  while (page.length < Math.min(PAGE_ROWS, found.length)) {
    const nearest = heads().reduce((best, other) => (rank(other) < rank(best) || (!isForward && rank(other) === rank(best)) ? other : best));
    queues.get(nearest.partition)?.pop();
    page.push(nearest);
  }
  heads().forEach((record) => reached.set(record.partition, Number(record.offset) + (isForward ? 0 : 1)));
  return isForward ? page : page.reverse();
}

/**
 * Searches from `start` towards `limit` until a page is full, or the signal of the source ends.
 * Returns the records, the oldest first, and the position at which the search would go on.
 * @param {Source} source
 * @param {{ start: Position, limit: Position, isForward: boolean }} range
 * @param {(searched: number, found: number) => void} report
 */
export async function searchPage(source, { start, limit, isForward }, report) {
  const least = Math.min(PAGE_ROWS, Math.ceil(ANSWER_ROWS / start.size));
  const found = [];
  let [at, width] = [new Map(start), least];
  while (found.length < PAGE_ROWS && distance(at, limit) > 0) {
    // Longer partitions take longer steps, so that all pass through the same time.
    const rests = distances(at, limit);
    const share = width / Math.max(...rests);
    const step = (/** @type {number} */ rest) => Math.min(rest, Math.max(least, Math.ceil(rest * share))) * (isForward ? 1 : -1);
    const to = new Map([...at].map(([partition, offset], index) => [partition, offset + step(rests[index])]));
    const began = performance.now();
    let records;
    try {
      records = await read(source, isForward ? at : to, isForward ? to : at, width > least ? ANSWER_ROWS : Infinity);
    } catch (error) {
      if (source.options.signal?.aborted) break;
      throw error;
    }
    if (!records) {
      width = Math.max(least, Math.floor(width / 8));
      continue;
    }
    found.push(...records);
    at = to;
    // Without a filter, an empty range is a gap in the offsets, which a slow connection must cross too.
    const isGap = !records.length && !source.query.key && !source.query.contains;
    if (isGap || performance.now() - began < QUICK_MS) width *= 4;
    report(distance(start, at), found.length);
  }
  return { records: takePage(found, at, isForward), reached: at };
}
