// The dialogs that change users, roles and tokens.

import { post, requestJson } from "../../api/http.js";
import { session } from "../../api/session.js";
import { decode, escape, fromByteString, unescape, utf8 } from "../../lib/bytes.js";
import { count } from "../../lib/format.js";
import { copy, dialog } from "../../ui/dialog.js";
import { h } from "../../ui/dom.js";
import { perform } from "../../ui/last-action.js";
import { button, checkbox, field, input, notice } from "../../ui/widgets.js";

/** @import {Access, Token, User} from "../access.js" */

export const CAPABILITIES = /** @type {const} */ ([
  ["monitor", "status and metrics"],
  ["operate", "members, compaction and log levels"],
  ["backup", "a copy of all data"],
  ["admin", "everything"],
]);

/** @param {string} title @param {object} document @param {string[]} [words] */
const change = (title, document, words) => ({ title, ...post("access", document), words: words?.map(utf8) });

/**
 * Fails if a user or role is no longer as the form showed it. `POST /access` has no conditions, and would replace it.
 * @param {(access: Access) => unknown} find @param {unknown} opened
 */
async function checkUnchanged(find, opened) {
  if (JSON.stringify(find(await requestJson({ path: "access" }))) === JSON.stringify(opened)) return;
  throw new Error(
    opened
      ? "Someone has changed this since you opened it. Cancel to see the change."
      : "This name is taken. Choose another.",
  );
}

/** @param {Access} access @param {User} [user] */
export function editUser(access, user) {
  const nameInput = input({ required: true });
  const password = input({ type: "password", autocomplete: "new-password" });
  const rate = input({ type: "number", min: 0, max: 2 ** 32 - 1, value: user?.rate, placeholder: "none" });
  const held = user?.roles ?? (access.users.length ? [] : ["admin"]);
  const choices = [...new Set(["admin", ...held, ...Object.keys(access.roles)])].map((it) =>
    checkbox(it, held.includes(it)),
  );

  async function action() {
    const name = user?.name ?? nameInput.value.trim();
    const roles = choices.filter((it) => it.box.checked).map((it) => it.label);
    await checkUnchanged(({ users }) => users.find((it) => it.name === name), user);
    const list = roles.map((it) => it.replaceAll(",", "\\,")).join(",");
    const words = ["user", user ? "roles" : "add", name, ...(roles.length ? ["--role", list] : [])];
    const save = (/** @type {string} */ secret) =>
      change(`Save user ${name}`, { set_user: { name, roles, password: password.value ? secret : undefined } }, words);
    // The placeholder is too short to be accepted as a password.
    await perform(save(password.value), save("…"));
    const per_second = Number(rate.value);
    if (per_second === (user?.rate ?? 0)) return;
    await perform(
      change(`Limit user ${name}`, { set_rate: { name, per_second } }, [
        "user",
        "rate",
        name,
        "--per-second",
        `${per_second}`,
      ]),
    );
  }

  return dialog(
    user ? `Edit user ${user.name}` : "Add user",
    { submit: "Save", action },
    !session.user &&
      notice("warning", "This turns authentication on: clients without credentials are refused from then on."),
    !user && field("Name", nameInput),
    field(
      "Password",
      password,
      user ? "Leave empty to keep it. A new password revokes the user's tokens." : "At least 8 characters.",
    ),
    h(
      "fieldset",
      {},
      h("legend", {}, "Roles"),
      choices.map((it) => it.element),
    ),
    field("Rate limit", rate, "Requests per second on each node."),
  );
}

/** @param {Access} access @param {string} [existing] */
export function editRole(access, existing) {
  const role = existing ? access.roles[existing] : undefined;
  const [nameInput, reads, writes] = [
    input({ required: true }),
    prefixList("Read", role?.read),
    prefixList("Write", role?.write),
  ];
  const choices = CAPABILITIES.map(([it, hint]) => checkbox(it, Boolean(role?.[it]), hint));

  async function action() {
    const [name, read, write] = [existing ?? nameInput.value.trim(), reads.value(), writes.value()];
    await checkUnchanged(({ roles }) => (Object.hasOwn(roles, name) ? roles[name] : undefined), role);
    const granted = choices.filter((it) => it.box.checked).map((it) => it.label);
    const lists = Object.entries({ read, write }).flatMap(([kind, list]) =>
      list.length ? [`--${kind}`, list.join(",")] : [],
    );
    // conuresh separates prefixes with commas, and refuses a final asterisk.
    const words = [...read, ...write].some((it) => /,|\*$/.test(it))
      ? undefined
      : ["role", "set", name, ...lists, ...granted.map((it) => `--${it}`)];
    await perform(
      change(
        `Save role ${name}`,
        { set_role: { name, read, write, ...Object.fromEntries(granted.map((it) => [it, true])) } },
        words,
      ),
    );
  }

  return dialog(
    existing ? `Edit role ${existing}` : "Add role",
    { submit: "Save", action },
    access.ranges.some((it) => it.role === existing) &&
      notice("warning", "Saving removes the key ranges that were granted through the etcd API."),
    !existing && field("Name", nameInput),
    reads.element,
    writes.element,
    h(
      "fieldset",
      {},
      h("legend", {}, "Other permissions"),
      choices.map((it) => it.element),
    ),
  );
}

/** @param {string} verb @param {string[]} prefixes */
function prefixList(verb, prefixes = []) {
  const area = h(
    "textarea",
    { rows: 2, spellcheck: "false", placeholder: "One per line" },
    prefixes
      .filter(Boolean)
      .map((it) => escape(utf8(it)))
      .join("\n"),
  );
  const all = checkbox(`${verb} all keys`, prefixes.includes(""));
  const parse = (/** @type {string} */ line) => {
    const text = decode(fromByteString(unescape(line)));
    if (text === null) throw new Error(`The prefix ${line} is not UTF-8. Grant it with etcdctl.`);
    if (line.trimEnd().endsWith("*") && !prefixes.includes(text))
      throw new Error(
        `* is not a wildcard. ${text.trim() === "*" ? `Select ${all.label}` : `The prefix ${line.trimEnd().slice(0, -1)} covers all keys that begin with it`}.`,
      );
    return text;
  };
  const value = () => (all.box.checked ? [""] : area.value.split("\n").filter(Boolean).map(parse));
  return { value, element: h("div", {}, field(`${verb} prefixes`, area), all.element) };
}

/** @param {User} user */
export async function newToken({ name }) {
  const [lifetime, token] = [input({ required: true, value: "30d" }), input({ readonly: true, class: "mono" })];
  const title = `New token for ${name}`;
  const action = async () => {
    const ttl = lifetime.value.trim().replace(/^never$/i, "0s");
    token.value = (
      await perform({ title, ...post("login", { user: name, ttl }), words: ["token", "new", name, "--ttl", utf8(ttl)] })
    ).json().token;
  };
  if (
    !(await dialog(
      title,
      { submit: "Create", action },
      field("Valid for", lifetime, "For example 12h or 30d, or never."),
    ))
  )
    return;
  token.onfocus = () => token.select();
  await dialog(
    title,
    {},
    field("Token", token, "Copy it now. It is not shown again."),
    button("Copy token", () => copy(token.value), { class: "primary" }),
  );
}

/** @param {Access} access @param {User} user */
export function removeUser({ tokens }, { name }) {
  const call = change(`Delete user ${name}`, { remove_user: { name } }, ["user", "remove", name]);
  const revoked = count(tokens.filter((it) => it.user === name).length, "token");
  return confirm(
    call,
    "Delete",
    `${name === session.user ? "You lose" : "The user loses"} access at once. This revokes ${revoked}.`,
    name,
  );
}

/** @param {Access} access @param {string} name */
export function removeRole({ users }, name) {
  const holders = users.filter((it) => it.roles.includes(name)).length;
  const call = change(`Delete role ${name}`, { remove_role: { name } }, ["role", "remove", name]);
  return confirm(
    call,
    "Delete",
    `${count(holders, "user loses", "users lose")} its permissions at once.`,
    holders ? name : undefined,
  );
}

/** @param {Token} token */
export function removeToken({ id, user }) {
  const call = change(`Revoke token ${id}`, { remove_token: { id } }, ["token", "remove", id]);
  return confirm(call, "Revoke", `Clients that use this token of ${user} are refused at once.`);
}

/** @param {import("../../api/keys.js").Action} call @param {string} submit @param {string} consequence @param {string} [confirmation] */
function confirm(call, submit, consequence, confirmation) {
  return dialog(
    call.title,
    { submit, confirmation, isDangerous: true, action: () => perform(call) },
    h("p", {}, consequence),
  );
}
