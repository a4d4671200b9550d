// The login dialog. It opens on top of the page, so unsaved edits stay as they are.

import { credentials } from "../api/http.js";
import { loadSession, logIn, useToken } from "../api/session.js";
import { dialog } from "./dialog.js";
import { h } from "./dom.js";
import { field, input } from "./widgets.js";

/** @type {Promise<void> | undefined} */
let pending;

/** All requests that need a login wait for the same dialog. */
export const askForLogin = (isMandatory = true) => (pending ??= ask(isMandatory).finally(() => (pending = undefined)));

/** @param {boolean} isMandatory */
async function ask(isMandatory) {
  const user = input({ autocomplete: "username" });
  const password = input({ type: "password", autocomplete: "current-password" });
  const token = input({ type: "password" });
  const action = () => {
    if (token.value.trim()) return useToken(token.value.trim());
    if (!user.value.trim()) throw new Error("Enter a user name and password, or a token.");
    return logIn(user.value.trim(), password.value);
  };
  await dialog(
    "Log in to ConureDB",
    { submit: "Log in", action, isMandatory },
    credentials.token && h("p", {}, "Your login has expired or was revoked. Unsaved edits are kept."),
    field("User name", user),
    field("Password", password),
    h("p", "divider", "or"),
    field("Token", token),
  );
  // If this fails, the page keeps showing the previous user's actions, and the server refuses them.
  loadSession().catch(() => {});
}
