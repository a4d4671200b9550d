// An operator's actions on members.

import { post, request } from "../../api/http.js";
import { cluster } from "../../api/monitor.js";
import { IS_COMPANION } from "../../api/session.js";
import { utf8 } from "../../lib/bytes.js";
import { consequenceOfRemoval, leaderOf } from "../../lib/health.js";
import { dialog } from "../../ui/dialog.js";
import { h } from "../../ui/dom.js";
import { perform } from "../../ui/last-action.js";
import { button, checkbox, field, input, prose, toast } from "../../ui/widgets.js";

/** @import {Member} from "../../lib/health.js" */

export async function addMember() {
  const [name, address] = [input({ required: true }), input({ required: true, placeholder: "host:port" })];
  const learner = checkbox("Learner", false, "replicates without voting");
  const action = () =>
    perform(joinAction({ name: name.value.trim(), address: address.value.trim(), isVoter: !learner.box.checked }));
  const advice = cluster.isKvs
    ? "The node must be running. Its keys and those of this store are merged."
    : "First start the node with `--join` and an empty data directory. Adding it takes up to 30 s.";
  const fields = [
    field("Name", name),
    field(cluster.isKvs ? "Address" : "Raft address", address),
    !cluster.isKvs && learner.element,
  ];
  if (await dialog("Add member", { submit: "Add", action }, prose(advice), fields)) toast(`Added ${name.value}`);
}

/** @param {Member} member */
export function manage(member) {
  const { isVoter, error, status } = member;
  /** @param {string} label @param {string} hint @param {(member: Member) => unknown} next */
  const item = (label, hint, next) =>
    button(
      [label, h("small", "block", hint)],
      () => {
        menu.closest("dialog")?.close();
        return next(member);
      },
      { class: next === remove && "risky" },
    );
  const isLast = cluster.members.every((it) => it === member || (isVoter && !it.isVoter));
  /** @type {HTMLElement} */
  const menu = h(
    "div",
    "menu",
    !error &&
      isVoter &&
      member !== leaderOf(cluster) &&
      item("Make leader", "Transfer leadership to this member", transfer),
    !error && !isVoter && !cluster.isKvs && item("Promote", "Let this learner vote", promote),
    status && item("Compact", "Release the free space in its database file", compact),
    status && item("Set log level", "Until the node restarts", setLogLevel),
    !isLast && !IS_COMPANION && item("Remove", "Take it out of the cluster", remove),
  );
  dialog(`Manage ${member.name}`, {}, error && h("p", {}, error), menu);
}

/** @param {Member} member */
function joinAction({ name, address, url, isVoter }) {
  if (cluster.isKvs)
    return {
      title: `Add ${name}`,
      ...post("members/join", { id: name, address }),
      words: ["join", name, address].map(utf8),
    };
  const call = post("join", {
    ID: name,
    RaftAddr: address,
    HttpAddr: url || undefined,
    Suffrage: isVoter ? "voter" : "nonvoter",
  });
  return {
    title: `Add ${name}`,
    ...call,
    words: ["join", name, address, ...(isVoter ? [] : ["--nonvoter"])].map(utf8),
  };
}

/** @param {import("../../api/keys.js").Action} call @param {string} submit @param {string} consequence @param {string} result @param {string} [confirmation] */
async function confirm(call, submit, consequence, result, confirmation) {
  if (await dialog(call.title, { submit, confirmation, action: () => perform(call) }, h("p", {}, consequence)))
    toast(result);
}

/** @param {Member} member */
function transfer({ name }) {
  const call = { title: `Make ${name} the leader`, ...post("transfer", { ID: name }), words: ["transfer", name] };
  return confirm(call, "Transfer", "Writes wait briefly during the transfer.", `${name} is the leader`);
}

/** @param {Member} member */
function promote(member) {
  const voters = cluster.members.filter((it) => it.isVoter).length + 1;
  const call = { ...joinAction({ ...member, isVoter: true }), title: `Promote ${member.name}` };
  return confirm(
    call,
    "Promote",
    `Writes will need ${Math.floor(voters / 2) + 1} of ${voters} voters.`,
    `Promoted ${member.name}`,
  );
}

/** @param {Member} member */
function remove(member) {
  const { name } = member;
  const isForced = cluster.isKvs && Boolean(member.error);
  const query = isForced ? { force: true } : { handover: true };
  const call = cluster.isKvs ? { ...post("members/leave", { id: name }), query } : post("remove", { ID: name });
  const warning = name === cluster.self ? " This node serves the console, so continue on another member." : "";
  return confirm(
    { title: `Remove ${name}`, ...call, words: ["remove", name, ...(isForced ? ["--force"] : [])] },
    "Remove",
    consequenceOfRemoval(cluster, member) + warning,
    `Removed ${name}`,
    name,
  );
}

/** @param {Member} member */
function compact({ name, url }) {
  const call = {
    title: `Compact ${name}`,
    method: "POST",
    path: "compact",
    query: { node: name },
    words: ["compact"],
    server: serverOf(name, url),
  };
  return confirm(
    call,
    "Compact",
    "The node keeps serving, and no history is discarded.",
    `Compaction started on ${name}`,
  );
}

/** @param {Member} member */
async function setLogLevel({ name, url }) {
  const call = {
    title: `Set the log level of ${name}`,
    path: "log-level",
    query: { node: name },
    server: serverOf(name, url),
  };
  const filter = input({ class: "mono", required: true, value: (await request(call)).text().trim() });
  const action = () =>
    perform({ ...call, method: "PUT", body: filter.value, words: ["log-level", utf8(filter.value)] });
  const content = field("Filter", filter, "error, warn, info or debug, or a list such as info,conuredb::http=debug");
  if (await dialog(call.title, { submit: "Set", action }, content)) toast("Log level set");
}

/** Returns the address at which conuresh reaches a member, or "". Unlike the page, it does not relay. @param {string} name @param {string} [url] */
const serverOf = (name, url) => url || (name === cluster.self ? undefined : "");
