// Makes elements. Every text passes through `append`, which never treats it as markup.

/** @typedef {Node | string | null | undefined | false} Child */
/** @typedef {Record<string, string | number | boolean | undefined | ((event: Event) => unknown)>} Attributes */

/** Control characters but line break and tab, and invisible marks but the joiner within an emoji. */
const INVISIBLE = /((?![\n\t]|\u200d\p{Extended_Pictographic})[\p{Cc}\p{Cf}\u2028\u2029])/u;

/** @param {string} character */
const escapeOf = (character) => `\\u{${character.codePointAt(0)?.toString(16)}}`;

/**
 * Each invisible character becomes an element. Returns a text with more than `limit` of them with plain escapes instead.
 * @type {(text: string, limit: number) => string}
 */
export const withFewMarks = (text, limit) =>
  text.split(INVISIBLE, 2 * limit + 2).length > 2 * limit + 1 ? text.replace(new RegExp(INVISIBLE, "gu"), escapeOf) : text;

/**
 * Appends children. An invisible character stays in the text, hidden, and its escape is drawn in its place.
 * @param {Element} parent
 * @param {Child[]} children
 */
function append(parent, children) {
  for (const child of children) {
    if (typeof child !== "string") {
      if (child) parent.append(child);
      continue;
    }
    child.split(INVISIBLE).forEach((part, index) => {
      const text = new Text();
      text.textContent = part;
      if (index % 2 === 0) return parent.append(text);
      parent.append(h("span", { "data-escape": escapeOf(part) }, h("span", { hidden: true }, text)));
    });
  }
}

/**
 * Makes an element. A function among the attributes listens to the event of that name.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else if (value !== undefined && value !== false) element.setAttribute(name, value === true ? "" : String(value));
  }
  append(element, children);
  return element;
}

/**
 * Replaces the children of an element.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function replace(parent, ...children) {
  parent.replaceChildren();
  append(parent, children);
}

/**
 * Replaces the children only if they look different, so that a refresh keeps focus and selection.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function refresh(parent, ...children) {
  const copy = /** @type {Element} */ (parent.cloneNode());
  append(copy, children);
  if (!copy.isEqualNode(parent)) parent.replaceChildren(...copy.childNodes);
}

/**
 * Makes a table. On a narrow screen each row becomes a card.
 * @template Row
 * @param {string} empty the text for a table without rows
 * @param {(row: Row) => string} keyOf
 * @param {[title: string, cell: (row: Row) => Child, style?: string][]} columns
 */
export function table(empty, keyOf, columns) {
  const body = h("tbody");
  const head = h("thead", {}, h("tr", {}, ...columns.map(([title, , style]) => h("th", { class: style }, title))));
  const note = h("p", { class: "empty" }, "Loading…");
  const element = h("div", { class: "card loading" }, h("table", {}, head, body), note);
  /** @type {Map<string, HTMLTableRowElement>} */
  const shown = new Map();
  const newRow = () => h("tr", {}, ...columns.map(([title, , style]) => h("td", { class: style, "data-title": title })));
  /** @param {Row[]} rows */
  function show(rows) {
    const keys = new Set(rows.map(keyOf));
    for (const [key, line] of shown) {
      if (keys.has(key)) continue;
      line.remove();
      shown.delete(key);
    }
    let next = body.firstChild;
    for (const row of rows) {
      const line = shown.get(keyOf(row)) ?? newRow();
      shown.set(keyOf(row), line);
      columns.forEach(([, cell], index) => refresh(line.cells[index], cell(row) ?? "–"));
      if (line === next) next = line.nextSibling;
      else body.insertBefore(line, next);
    }
    element.classList.remove("loading");
    note.hidden = rows.length > 0;
    refresh(note, empty);
  }
  return { element, show };
}

/** @param {[string, Child][]} pairs */
export const facts = (pairs) =>
  h("dl", { class: "facts" }, ...pairs.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value ?? "–"))));

/** @param {string} state */
export const badge = (state) => h("span", { class: "badge", "data-state": state }, state);

/** @type {(title: string, input: HTMLElement) => HTMLElement} */
export const field = (title, input) => h("label", {}, h("span", {}, title), input);

/** @type {(title: string, click: (event: Event) => unknown, style?: string) => HTMLButtonElement} */
export const button = (title, click, style) => h("button", { type: "button", class: style, click }, title);

/**
 * Opens a dialog, which Esc closes.
 * @param {string} title
 * @param {Child[]} children
 */
export function dialog(title, ...children) {
  const element = h("dialog", { "aria-label": title });
  append(element, [h("div", { class: "bar" }, h("h2", {}, title), button("Close", () => element.close())), ...children]);
  element.addEventListener("close", () => element.remove());
  document.body.append(element);
  element.showModal();
  return element;
}

/**
 * Shows a command with a button that copies it.
 * @param {string} line
 */
export function command(line) {
  const code = h("code", {}, line);
  const copy = button("Copy", () => {
    getSelection()?.selectAllChildren(code);
    // Without HTTPS there is no clipboard, and the selection has to do.
    navigator.clipboard?.writeText(line).then(() => replace(copy, "Copied"), () => {});
  });
  return h("div", { class: "command" }, code, copy);
}
