// Line charts in SVG, and figures that a page follows while it is open.

import { h } from "./dom.js";
import { clock } from "./format.js";

/** @typedef {[ms: number, value: number | null][]} Series */

const TREND_POINTS = 150;

/** @type {(tag: string, attributes: Record<string, string>) => SVGElement} */
function shape(tag, attributes) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
}

/** @param {Series[]} all */
const highest = (all) => Math.max(0, ...all.flat().map(([, value]) => value ?? 0));

/**
 * Splits a series at its gaps.
 * @param {Series} series
 */
function runs(series) {
  /** @type {[ms: number, value: number][][]} */
  const found = [[]];
  for (const [ms, value] of series) {
    if (value === null) found.push([]);
    else found[found.length - 1].push([ms, value]);
  }
  return found.filter((run) => run.length);
}

/**
 * Draws series of the same times, from zero to their highest value. A point without neighbours is a level line, one step wide.
 * @param {Series[]} all
 */
export function lines(all) {
  const picture = shape("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" });
  const [from, to, top] = [all[0].at(0)?.[0] ?? 0, all[0].at(-1)?.[0] ?? 0, highest(all) || 1];
  /** @param {number} ms */
  const x = (ms) => (100 * (ms - from)) / (to - from || 1);
  all.forEach((series, number) => {
    const halfStep = 50 / (series.length - 1);
    let [line, area] = ["", ""];
    for (const run of runs(series)) {
      let points = run.map(([ms, value]) => [x(ms), 100 - (100 * value) / top]);
      const [left, level] = points[0];
      if (points.length === 1) points = [[Math.max(0, left - halfStep), level], [Math.min(100, left + halfStep), level]];
      const path = `M${points.map((point) => point.map((part) => part.toFixed(2))).join("L")}`;
      line += path;
      area += `${path}V100H${points[0][0].toFixed(2)}Z`;
    }
    picture.append(shape("path", { d: area, class: `area series-${number}` }), shape("path", { d: line, class: `line series-${number}` }));
  });
  return picture;
}

/**
 * @param {string} title
 * @param {(value: number | null | undefined) => string} format
 * @param {Record<string, Series>} named
 */
export function chart(title, format, named) {
  const all = Object.values(named);
  const legend = Object.entries(named).map(([name, series], number) =>
    h("span", { class: `legend series-${number}` }, `${name} `, h("b", {}, format(series.at(-1)?.[1]))));
  const ends = [all[0].length > 1 ? all[0][0] : undefined, all[0].at(-1)].map((point) => point && clock(point[0]));
  return h("section", { class: "card chart" },
    h("h2", {}, title),
    h("div", {}, ...legend),
    h("small", {}, all.flatMap(runs).length ? `peak ${format(highest(all))}` : "nothing yet"),
    lines(all),
    h("div", { class: "axis" }, ...ends.map((end) => h("small", {}, end))));
}

/** The recent values of figures, by name. */
export class Trends {
  /** @type {Map<string, Series>} */
  #known = new Map();

  /**
   * Adds the present values, and forgets other names.
   * @param {[string, string | number][]} values
   */
  add(values) {
    this.#known = new Map(values.map(([name, value]) => [name, [...this.of(name).slice(-TREND_POINTS), [Date.now(), Number(value)]]]));
  }

  /** @param {string} name */
  of(name) {
    return this.#known.get(name) ?? [];
  }

  /**
   * Returns the change per second over the last few values.
   * @param {string} name
   */
  rate(name) {
    const series = this.of(name).slice(-4);
    if (series.length < 2) return null;
    const [[from, before], [to, now]] = [series[0], series[series.length - 1]];
    return (1000 * (Number(now) - Number(before))) / (to - from || 1);
  }
}
