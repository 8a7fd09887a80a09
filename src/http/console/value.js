// Keys and values: a preview in a list, and the whole in a dialog.

import { button, dialog, facts, h, replace, withFewMarks } from "./dom.js";
import { indented, size } from "./format.js";
import { failure } from "./view.js";

/**
 * Bytes that are not UTF-8 come as base64, under the name with `_b64`. `value_bytes` is the size of a value that was cut.
 * @typedef {{ key?: string | null, key_b64?: string, value?: string | null, value_b64?: string, value_bytes?: string,
 *   headers?: [string, string][], headers_b64?: [string, string][] }} Stored
 */

export const PREVIEW_BYTES = 2048;
/** A larger value is offered only as a download. */
const SHOWN_BYTES_MAX = 2 ** 20;
/** The number of invisible characters that are drawn as elements: in a row of a list, and in a whole value. */
const [PREVIEW_MARKS_MAX, WHOLE_MARKS_MAX] = [200, 20_000];

/** @type {(text: string | null | undefined, base64?: string) => Uint8Array<ArrayBuffer>} */
const bytesOf = (text, base64) =>
  base64 === undefined ? new TextEncoder().encode(text ?? "") : Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0));

/**
 * Shows stored bytes as text if they are UTF-8, and otherwise in hex.
 * @param {string | null | undefined} text
 * @param {string} [base64]
 * @param {boolean} [isWhole] otherwise, only the beginning of binary data is shown
 */
export function data(text, base64, isWhole = false) {
  if (text) return h("bdi", { class: "data" }, withFewMarks(text, isWhole ? WHOLE_MARKS_MAX : PREVIEW_MARKS_MAX));
  if (!base64) return h("i", {}, (text ?? base64) === "" ? "empty" : "none");
  const bytes = bytesOf(null, base64);
  const hex = Array.from(isWhole ? bytes : bytes.subarray(0, PREVIEW_BYTES), (byte) => byte.toString(16).padStart(2, "0"));
  return h("span", { class: "data" }, h("i", {}, "binary "), hex.join(" "), bytes.length > hex.length && " …");
}

/**
 * Shows the value of a header. All headers of a record come as base64 if one of them is binary.
 * @param {string | null} base64
 */
function header(base64) {
  if (base64 === null) return data(null);
  try {
    return data(new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytesOf(null, base64)));
  } catch {
    return data(null, base64, true);
  }
}

/** @param {Stored} item */
function download(item) {
  const href = URL.createObjectURL(new Blob([bytesOf(item.value, item.value_b64)], { type: "application/octet-stream" }));
  h("a", { href, download: "value.bin" }).click();
  URL.revokeObjectURL(href);
}

/** @param {Stored} item */
function whole(item) {
  const formatted = item.value && indented(item.value);
  const text = h("pre", { class: "value", tabindex: 0 }, data(formatted || item.value, item.value_b64, true));
  const choice = h("input", { type: "checkbox", checked: true });
  choice.addEventListener("change", () => replace(text, data(choice.checked ? formatted : item.value, undefined, true)));
  return [formatted && h("label", { class: "choice" }, choice, "Format JSON"), text];
}

/**
 * Opens a record or the value of a key.
 * @param {string} title
 * @param {[string, string][]} about
 * @param {Stored} item
 * @param {() => Promise<Stored>} load reads a value that was cut
 */
export function inspect(title, about, item, load) {
  const headers = [
    ...(item.headers ?? []).map(([name, value]) => [data(name), data(value)]),
    ...(item.headers_b64 ?? []).map(([name, value]) => [data(name), header(value)]),
  ];
  const bytes = Number(item.value_bytes ?? bytesOf(item.value, item.value_b64).length);
  const content = h("div", {}, h("p", { class: "note" }, bytes > SHOWN_BYTES_MAX ? "The value is too large to show." : "Loading…"));
  /** @param {(item: Stored) => void} use */
  const withWhole = (use) => (item.value_bytes ? load() : Promise.resolve(item)).then(use, (error) => replace(content, failure(error)));
  dialog(title,
    facts([...about, ["Size", size(bytes)]]),
    h("h3", {}, "Key"),
    h("pre", { class: "key", tabindex: 0 }, data(item.key, item.key_b64, true)),
    headers.length > 0 && h("h3", {}, "Headers"),
    h("dl", { class: "headers" }, ...headers.flatMap(([name, value]) => [h("dt", {}, name), h("dd", {}, value)])),
    h("div", { class: "bar" }, h("h3", {}, "Value"), button("Download", () => withWhole(download))),
    content);
  if (bytes <= SHOWN_BYTES_MAX) withWhole((loaded) => replace(content, ...whole(loaded)));
}
