// The current user, and what that user may do. The server enforces permissions; the page only hides what would fail.

import { utf8 } from "../lib/bytes.js";
import { covers, grantedRanges, keyRange } from "../lib/ranges.js";
import { BASE, attempt, credentials, post, requestJson } from "./http.js";

/** @import {Permissions, Range} from "../lib/ranges.js" */

/** The store below `/eventual` has the members and the users of its cluster. */
export const IS_COMPANION = BASE.pathname.endsWith("/eventual/");
const USERS = IS_COMPANION ? "../" : "";

/** Fires `change`. */
export const session = Object.assign(new EventTarget(), {
  user: "",
  isKvs: false,
  /** @type {Permissions} */
  permissions: { read: [], write: [], ranges: [], monitor: false, operate: false, backup: false, admin: false },
  readable: /** @type {Range[]} */ ([]),
  writable: /** @type {Range[]} */ ([]),
});

/** @param {string} key */
export const mayWrite = (key) => covers(session.writable, keyRange(key));

export async function loadSession() {
  // Only a KVS node reports a `mode`.
  /** @type {[Permissions, {user: string | null, mode?: string}]} */
  const [permissions, identity] = await Promise.all([
    requestJson({ path: "permissions" }),
    requestJson({ path: `${USERS}whoami` }),
  ]);
  const before = JSON.stringify(session);
  session.user = identity.user ?? "";
  session.isKvs = Boolean(identity.mode || USERS);
  session.permissions = permissions;
  session.readable = grantedRanges(permissions, "read");
  session.writable = identity.mode === "read-only" ? [] : grantedRanges(permissions, "write");
  if (JSON.stringify(session) !== before) session.dispatchEvent(new Event("change"));
}

/** @param {string} user @param {string} password */
export async function logIn(user, password) {
  const response = await attempt(post(`${USERS}login`, {}), `Basic ${btoa(utf8(`${user}:${password}`))}`);
  const { token, token_id } = await response.json();
  store(token, token_id);
}

/** @param {string} token */
export async function useToken(token) {
  if (!/^[ -~]+$/.test(token)) throw new Error("A token has only ASCII characters. Copy it again.");
  await attempt({ path: "permissions" }, `Bearer ${token}`);
  store(token, "");
}

/** Forgets the token, and revokes it if the console created it: a pasted token may be in use elsewhere. */
export async function logOut() {
  const [{ token }, id] = [credentials, sessionStorage.getItem("tokenId")];
  sessionStorage.clear();
  // Without a quorum, or on a KVS node, the token cannot be revoked, and expires instead.
  if (id) await attempt(post(`${USERS}access`, { remove_token: { id } }), `Bearer ${token}`).catch(() => {});
  credentials.token = "";
}

/** @param {string} token @param {string} id */
function store(token, id) {
  credentials.token = token;
  sessionStorage.setItem("token", token);
  sessionStorage.setItem("tokenId", id);
}
