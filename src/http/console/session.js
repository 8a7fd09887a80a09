// Signing in and out. Without a user the console changes nothing, and shows commands instead.

import { ApiError, TOKEN, base64, call, inMemory } from "./api.js";
import { button, command, dialog, field, h } from "./dom.js";
import { hasClusterKey } from "./status.js";
import { LATE_MS, failure, form } from "./view.js";

/** @typedef {import("./api.js").List<{ user: string, credential: string, roles: string[] }>} Callers */

const USER = "prkdb-user";
/** Set if the console got the token for a password, and so may revoke it. */
const IS_OWN = "prkdb-token-is-own";
/** The event after which requests carry the password itself. */
export const PASSWORD_KEPT = "prkdb-password-kept";

export const isSignedIn = () => sessionStorage.getItem(TOKEN) !== null;

/** @type {string[] | undefined} */
let roles;

/** Loads the caller's roles. If that fails, pages show all their parts, and the node decides. */
export async function loadRoles() {
  /** @type {Promise<Callers>} */
  const callers = call("session", {}, { signal: AbortSignal.timeout(LATE_MS) });
  roles = await callers.then(({ items }) => items[0].roles, () => undefined);
}

export const mayMonitor = () => roles?.some((role) => role === "admin" || role === "monitor") ?? true;

/**
 * Returns whether the caller has one of some levels for a collection or a group. The node decides if the roles are unknown.
 * @type {(levels: string[], name: string, isCollection?: boolean) => boolean}
 */
export function hasLevel(levels, name, isCollection = false) {
  const folded = (/** @type {string} */ text) => (isCollection ? text.toLowerCase() : text);
  return roles?.some((role) => {
    const [, level, start, star] = /^([^:]*):?(.*?)(\*?)$/s.exec(role) ?? [];
    return role === "admin" || (levels.includes(level) && (star ? folded(name).startsWith(folded(start)) : folded(name) === folded(start)));
  }) ?? true;
}

/** @param {string} line */
export function insteadType(line) {
  const note = hasClusterKey() ? "Sign in to make changes in the console, or run this command:" : "To make this change, run this command:";
  return h("div", {}, h("p", { class: "note" }, note), command(line));
}

export function signInForm() {
  const secret = h("input", { type: "password", required: true, autocomplete: "current-password" });
  const name = h("input", { autofocus: true, autocomplete: "username" });
  async function submit() {
    const headers = { Authorization: `Basic ${base64(`${name.value.trim()}:${secret.value}`)}` };
    /** @type {Callers} */
    const { items: [caller] } = await call("session", {}, { headers }).catch((error) => {
      throw error.code === "unauthenticated" ? new ApiError({ code: error.code, message: error.message }) : error;
    });
    if (caller.credential === "none") {
      throw new ApiError({ code: "no_users", message: "This cluster has no users.", hint: "prkdb auth init, then serve --cluster-key" });
    }
    let token = secret.value.trim();
    sessionStorage.clear();
    if (caller.credential === "password") {
      try {
        ({ token } = await call("session", {}, { method: "POST", headers }));
      } catch (error) {
        if (!(error instanceof ApiError && error.code === "no_leader")) throw error;
        // A new token needs a majority. The person is here to see why there is none.
        inMemory.authorization = headers.Authorization;
        dispatchEvent(new Event(PASSWORD_KEPT));
        return;
      }
      sessionStorage.setItem(IS_OWN, "yes");
    }
    sessionStorage.setItem(TOKEN, token);
    sessionStorage.setItem(USER, caller.user);
    location.reload();
  }
  // The node would refuse the secret, but only after it has crossed the network.
  if (!isSecureContext) return h("p", {}, "To sign in, open this page with https://.");
  return form("Sign in", submit, field("User (empty for a token)", name), field("Password or token", secret));
}

function forgetToken() {
  sessionStorage.clear();
  location.reload();
}

/** Ends the session. A token that the node refuses has already ended. */
async function endSession() {
  if (sessionStorage.getItem(IS_OWN)) {
    await call("session", {}, { method: "DELETE" }).catch((error) => {
      if (error.code !== "unauthenticated") throw error;
    });
  }
  forgetToken();
}

const signOut = () =>
  endSession().catch((error) => {
    const note = h("p", {}, "The session has not ended, so its token may still be valid.");
    dialog("Sign out", note, failure(error), form("Try again", endSession), button("Only forget it in this tab", forgetToken));
  });

/** The user and the button, for the top of each page. */
export function account() {
  const action = isSignedIn() ? button("Sign out", signOut) : hasClusterKey() && button("Sign in", () => dialog("Sign in", signInForm()));
  return [h("span", { class: "note" }, sessionStorage.getItem(USER) ?? "Read-only"), action];
}
