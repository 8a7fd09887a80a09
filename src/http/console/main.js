// The frame of the console: navigation, signing in, and the keyboard.

import { cluster } from "./cluster.js";
import { collection, collections } from "./collections.js";
import { h, refresh, replace } from "./dom.js";
import { group, groups } from "./groups.js";
import { overview } from "./overview.js";
import { PASSWORD_KEPT, account, isSignedIn, loadRoles, signInForm } from "./session.js";
import { followStatus, onStatus, problems } from "./status.js";
import { problem } from "./view.js";

const SECTIONS = [
  { path: "", title: "Overview", key: "o", all: overview },
  { path: "collections", title: "Collections", key: "c", all: collections, one: collection },
  { path: "groups", title: "Groups", key: "g", all: groups, one: group },
  { path: "cluster", title: "Cluster", key: "n", all: cluster },
];

const navigation = h("nav", { "aria-label": "Sections" });
const user = h("div", { class: "account" });
const page = h("div", { id: "page", tabindex: -1 });
let isAdmitted = false;
let shown = new AbortController();

/** @param {string} part */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

function show() {
  if (!isAdmitted) return;
  shown.abort();
  shown = new AbortController();
  document.querySelector("dialog")?.close();
  const [path, ...query] = location.hash.split("?");
  const [, first = "", name, tab] = path.split("/").map(decoded);
  const section = SECTIONS.find((section) => section.path === first);
  const view = { signal: shown.signal, query: new URLSearchParams(query.join("?")) };
  const content = name ? section?.one?.(view, name, tab) : section?.all(view);
  replace(navigation, ...SECTIONS.map((one) => h("a", { href: `#/${one.path}`, "aria-current": one === section && "page" }, one.title)));
  replace(page, ...(content ?? [h("h1", {}, "There is no such page")]));
  onStatus(shown.signal, () => refresh(user, ...account()));
  document.title = `${section?.title ?? "Not found"} · PrkDB`;
}

/** Shows the pages while the cluster admits the caller, and then the form to sign in. */
async function showWhileAdmitted() {
  await loadRoles();
  isAdmitted = true;
  replace(user, ...account());
  show();
  const refusal = await followStatus();
  isAdmitted = false;
  shown.abort();
  document.querySelector("dialog")?.close();
  replace(user);
  replace(page, h("h1", {}, "This cluster requires authentication"), isSignedIn() && problem("degraded", refusal.message), signInForm());
  addEventListener(PASSWORD_KEPT, showWhileAdmitted, { once: true });
}

function showFromTop() {
  show();
  scrollTo(0, 0);
  page.focus({ preventScroll: true });
}

/**
 * Opens a section at once. The event of a changed address could come after the next key, and take the focus from the search.
 * @param {string} path
 */
function open(path) {
  if (location.hash !== `#/${path}`) history.pushState(null, "", `#/${path}`);
  showFromTop();
}

let previousKey = "";

/** @param {KeyboardEvent} event */
function onKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (event.target instanceof Element && event.target.matches("input, textarea, select")) {
    if (event.key === "Escape") page.focus();
    return;
  }
  const section = previousKey === "g" && SECTIONS.find((section) => section.key === event.key);
  previousKey = section ? "" : event.key;
  if (section) open(section.path);
  if (event.key !== "/") return;
  event.preventDefault();
  const searchBox = () => /** @type {HTMLElement | null} */ (page.querySelector("[type=search]"));
  if (!searchBox()) open("collections");
  searchBox()?.focus();
}

/** @type {(keys: string, meaning: string) => HTMLElement} */
const shortcut = (keys, meaning) => h("span", {}, h("kbd", {}, keys), ` ${meaning}`);

document.body.append(
  h("header", {}, h("a", { class: "brand", href: "#/" }, h("img", { src: "console/icon.svg", alt: "" }), "PrkDB"), navigation, user),
  h("main", {}, problems, page),
  h("footer", {}, shortcut("/", "Search"), ...SECTIONS.map(({ key, title }) => shortcut(`g ${key}`, title)), shortcut("Esc", "Close"),
    h("a", { href: "v1/openapi.json" }, "API")));
addEventListener("keydown", onKey);
addEventListener("hashchange", showFromTop);
showWhileAdmitted();
