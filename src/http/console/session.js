// Signing in and out. Without a user the console changes nothing, and shows commands instead.

import { ApiError, TOKEN, base64, call, inMemory } from "./api.js";
import { button, command, dialog, field, h } from "./dom.js";
import { form } from "./view.js";

/** @typedef {import("./api.js").List<{ user: string, credential: string }>} Callers */

const USER = "prkdb-user";
/** Set if the console got the token for a password, and so may revoke it. */
const IS_OWN = "prkdb-token-is-own";
/** The event after which requests carry the password itself. */
export const PASSWORD_KEPT = "prkdb-password-kept";

export const isSignedIn = () => sessionStorage.getItem(TOKEN) !== null;

/** @param {string} line */
export const insteadType = (line) =>
  h("div", {}, h("p", { class: "note" }, "Sign in to make changes in the console, or run this command:"), command(line));

export function signInForm() {
  const secret = h("input", { type: "password", required: true, autofocus: true, autocomplete: "current-password" });
  const name = h("input", { autocomplete: "username" });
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
  return form("Sign in", submit, field("Token or password", secret), field("User (with a password)", name));
}

async function signOut() {
  if (sessionStorage.getItem(IS_OWN)) await call("session", {}, { method: "DELETE" }).catch(() => {});
  sessionStorage.clear();
  location.reload();
}

/** The user and the button, for the top of each page. */
export function account() {
  const action = isSignedIn() ? button("Sign out", signOut) : button("Sign in", () => dialog("Sign in", signInForm()));
  return [h("span", { class: "note" }, sessionStorage.getItem(USER) ?? "Read-only"), action];
}
