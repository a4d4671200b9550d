// The Access page: users, roles, tokens, and a check of one user's permissions.

import { read, requestJson } from "../api/http.js";
import { loadSession, session } from "../api/session.js";
import { escape, unescape, utf8 } from "../lib/bytes.js";
import { duration, number } from "../lib/format.js";
import { UNBOUNDED, covers, grantedRanges, keyRange, rangeOf } from "../lib/ranges.js";
import { fill, h, patch } from "../ui/dom.js";
import { offer } from "../ui/last-action.js";
import { badge, button, card, empty, field, input, load, notice, pageHeader, rowButton, table } from "../ui/widgets.js";
import { CAPABILITIES, editRole, editUser, newToken, removeRole, removeToken, removeUser } from "./access/forms.js";

/**
 * @import {RangePermission, Role} from "../lib/ranges.js"
 * @import {Child} from "../ui/dom.js"
 * @typedef {{name: string, roles: string[], has_password: boolean, rate?: number}} User
 * @typedef {{id: string, user: string, expires_at_ms: number}} Token
 * @typedef {{users: User[], roles: Record<string, Role>, ranges: RangePermission[], tokens: Token[]}} Access
 */

const MAX_ROWS = 100;

/** @param {HTMLElement} root @param {AbortSignal} signal */
export function accessPage(root, signal) {
  const [errors, body, names] = [h("div"), h("div", "stack"), h("datalist", { id: "users" })];
  const filter = input({
    type: "search",
    placeholder: "Filter",
    "aria-label": "Filter",
    "aria-keyshortcuts": "/",
    oninput: render,
  });
  /** @type {Access} */
  let access = { users: [], roles: {}, ranges: [], tokens: [] };

  async function refresh() {
    // `/access` shows this node's state. After a linearizable read, that includes every acknowledged change.
    await read({ path: "leases", query: { limit: 1 } }, signal);
    await loadSession();
    access = await requestJson({ path: "access" }, signal);
    fill(
      names,
      access.users.map(({ name }) => h("option", {}, name)),
    );
    render();
  }

  /** @param {() => Promise<unknown>} form */
  const run = (form) => () => form().then(() => load(errors, signal, refresh));

  /** @template T @param {string} title @param {Child} action @param {string} advice @param {string[]} columns @param {T[]} items @param {(item: T) => Child[]} row */
  function section(title, action, advice, columns, items, row) {
    const matching = items.filter((item) => JSON.stringify(item).includes(filter.value));
    const list = matching.length
      ? table(title, columns, matching.slice(0, MAX_ROWS).map(row))
      : empty(`No ${title.toLowerCase()}`, items.length ? "None matches the filter." : advice);
    return card(
      title,
      action,
      list,
      matching.length > MAX_ROWS && h("small", {}, `${number(matching.length - MAX_ROWS)} more; use the filter.`),
    );
  }

  /** @param {User} user */
  const userRow = (user) => [
    h("strong", {}, user.name),
    user.roles.length ? user.roles.map((it) => badge(it)) : "None",
    user.has_password ? "Set" : "None",
    user.rate ? `${number(user.rate)}/s` : "None",
    [
      rowButton(
        "Edit",
        `user ${user.name}`,
        run(() => editUser(access, user)),
      ),
      rowButton(
        "New token",
        `for ${user.name}`,
        run(() => newToken(user)),
      ),
      rowButton(
        "Delete",
        `user ${user.name}`,
        run(() => removeUser(access, user)),
      ),
    ],
  ];

  /** @param {[string, Role]} entry */
  const roleRow = ([name, role]) => [
    h("strong", {}, name),
    grants(access, name, "read"),
    grants(access, name, "write"),
    CAPABILITIES.flatMap(([it]) => (role[it] ? it : [])).join(", ") || "None",
    [
      rowButton(
        "Edit",
        `role ${name}`,
        run(() => editRole(access, name)),
      ),
      rowButton(
        "Delete",
        `role ${name}`,
        run(() => removeRole(access, name)),
      ),
    ],
  ];

  /** @param {Token} token */
  const tokenRow = (token) => [
    h("span", "mono", token.id),
    token.user,
    expiry(token),
    rowButton(
      "Revoke",
      `token ${token.id}`,
      run(() => removeToken(token)),
    ),
  ];

  function render() {
    const addUser = button(
      "Add user",
      run(() => editUser(access)),
      { class: "small" },
    );
    const addRole = button(
      "Add role",
      run(() => editRole(access)),
      { class: "small" },
    );
    patch(
      body,
      !session.user &&
        notice("warning", "Authentication is off: every client has full access. Saving a user turns it on."),
      section(
        "Users",
        addUser,
        "Begin with an admin for yourself.",
        ["User", "Roles", "Password", "Rate limit", ""],
        access.users,
        userRow,
      ),
      section(
        "Roles",
        addRole,
        "A role grants key prefixes. `admin` is built in.",
        ["Role", "Read", "Write", "Other", ""],
        Object.entries(access.roles),
        roleRow,
      ),
      section(
        "Tokens",
        null,
        "Give each program a user and a token.",
        ["Token", "User", "Expires", ""],
        access.tokens,
        tokenRow,
      ),
    );
  }

  fill(root, pageHeader("Access", "SECURITY.md#users", filter), errors, body, permissionCheck(signal), names);
  offer({ title: "List the users", path: "access", words: ["user", "list"] });
  load(errors, signal, refresh);
}

/** @param {Token} token */
const expiry = ({ expires_at_ms: at }) =>
  !at ? "Never" : at < Date.now() ? "Expired" : `in ${duration(at - Date.now())}`;

/** @param {Access} access @param {string} name @param {"read" | "write"} kind */
function grants({ roles, ranges }, name, kind) {
  if (roles[name].admin || roles[name][kind].includes("")) return "All keys";
  const bounds = ranges.filter((it) => it.role === name && it[kind]).map(rangeOf);
  const texts = [
    ...roles[name][kind].map((it) => escape(utf8(it))),
    ...bounds.map(({ start, end }) => `[${escape(start)}, ${end === UNBOUNDED ? "∞" : escape(end)})`),
  ];
  return texts.length
    ? h(
        "div",
        "lines",
        texts.map((it) => h("span", "mono", it)),
      )
    : "None";
}

/** @param {AbortSignal} signal */
function permissionCheck(signal) {
  const [user, key, result] = [
    input({ required: true, list: "users" }),
    input({ required: true, class: "mono" }),
    h("div", { role: "status" }),
  ];
  const form = h(
    "form",
    { class: "inline", oninput: () => fill(result) },
    field("User", user),
    field("Key", key),
    h("button", {}, "Check"),
  );
  form.onsubmit = (event) => {
    event.preventDefault();
    load(result, signal, async () => {
      const call = {
        title: `Show the permissions of ${user.value}`,
        path: "permissions",
        query: { user: utf8(user.value.trim()) },
      };
      const permissions = await requestJson(call, signal);
      const answer = (/** @type {"read" | "write"} */ kind) =>
        covers(grantedRanges(permissions, kind), keyRange(unescape(key.value)))
          ? badge(`Can ${kind}`, "good")
          : badge(`Cannot ${kind}`, "bad");
      fill(result, answer("read"), answer("write"));
      offer(call);
    });
  };
  return card("Can this user read that key?", null, form, result);
}
