// Numbers, times and words of a shell as people read them. Integers arrive as strings, so that none is rounded.

/** @typedef {string | number | null | undefined} Figure */

const WHOLE = new Intl.NumberFormat("en");
const SHORT = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** @param {Figure} value */
export function count(value) {
  if (value === null || value === undefined) return "–";
  return typeof value === "string" ? WHOLE.format(BigInt(value)) : SHORT.format(value);
}

/**
 * @param {[number, string][]} units from the smallest
 * @returns {(value: Figure) => string}
 */
const inUnits = (units) => (value) => {
  if (value === null || value === undefined) return "–";
  const [factor, name] = units.findLast(([factor]) => Number(value) >= factor) ?? units[0];
  return `${SHORT.format(Number(value) / factor)} ${name}`;
};

export const size = inUnits([[1, "B"], [2 ** 10, "KiB"], [2 ** 20, "MiB"], [2 ** 30, "GiB"], [2 ** 40, "TiB"]]);

/**
 * Formats milliseconds as the commands do: `250ms`, `1m 26s`, `7d 0h`.
 * @param {Figure} value
 */
export function duration(value) {
  if (value === null || value === undefined) return "–";
  const all = Math.floor(Number(value) / 1000);
  const [days, hours, minutes, seconds] = [all / 86_400, (all / 3600) % 24, (all / 60) % 60, all % 60].map(Math.floor);
  if (days) return `${days}d ${hours}h`;
  if (hours) return `${hours}h ${minutes}m`;
  if (minutes) return `${minutes}m ${seconds}s`;
  return seconds ? `${seconds}s` : `${SHORT.format(Number(value))}ms`;
}

/** @param {string | null | undefined} utc RFC 3339 */
export const time = (utc) => utc?.replace("T", " ").replace(/\.\d+Z$/, " UTC") ?? "–";

/**
 * Returns a time that `time` or `clock` has printed in a form that the API reads.
 * @param {string} text
 */
export const plainTime = (text) => text.trim().replace(/\s*UTC$/i, "");

/**
 * Returns the digits of a number that `count` has printed, or else `null`.
 * @param {string} text
 */
export const groupedDigits = (text) => (/^\d{1,3}(,\d{3})+$/.test(text) ? text.replaceAll(",", "") : null);

/** @param {number} ms since 1970 */
export const clock = (ms) => `${new Date(ms).toISOString().slice(11, 19)} UTC`;

/** @param {string} word */
export const quoted = (word) => (/^[\w.:@+/-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** Deeper levels are not indented further: the text would grow with the square of the depth. */
const DEPTH_MAX = 32;

/**
 * Indents JSON by moving white space alone: numbers and repeated names stay as they are. Other text gives `null`.
 * @param {string} text
 */
export function indented(text) {
  try {
    if (typeof JSON.parse(text) !== "object") return null;
  } catch {
    return null;
  }
  let depth = 0;
  const line = () => "\n" + "  ".repeat(Math.min(depth, DEPTH_MAX));
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "}" || token === "]") {
      depth -= 1;
      return line() + token;
    }
    if (token === "{" || token === "[") depth += 1;
    else if (token !== ",") return token === ":" ? ": " : token.trim();
    return token + line();
  });
}
