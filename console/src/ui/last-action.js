// The bar that offers the last action as a curl or conuresh command.

import { BASE, credentials, request } from "../api/http.js";
import { conuresh, curl } from "../lib/commands.js";
import { copy } from "./dialog.js";
import { byId, h, patch } from "./dom.js";
import { button, icon } from "./widgets.js";

/** @import {Action} from "../api/keys.js" */

/** Whether the user has done nothing since the last change, in which case the view that it leads to does not replace it. */
let isPinned = false;
for (const type of ["pointerdown", "keydown"]) addEventListener(type, () => (isPinned = false), true);

/** Offers the request behind a view. @param {Action} action */
export function offer(action) {
  if (isPinned) return;
  const { title, words, server = BASE } = action;
  patch(
    byId("last-action"),
    icon("terminal"),
    h("span", "clip", title),
    button("Copy as curl", () => copy(curl(action, BASE, Boolean(credentials.token))), { class: "small" }),
    words && server && button("Copy as conuresh", () => copy(conuresh(words, server)), { class: "small" }),
  );
}

/** Sends a change. @param {Action} action @param {Action} shown the action without its secrets */
export async function perform(action, shown = action) {
  try {
    return await request(action);
  } finally {
    isPinned = false;
    offer(shown);
    isPinned = true;
  }
}
