// The Backup page. A link cannot carry the token, so the file is fetched into memory, which limits its size.

import { BASE, connection, open, requestJson } from "../api/http.js";
import { IS_COMPANION, session } from "../api/session.js";
import { conuresh, quote } from "../lib/commands.js";
import { size } from "../lib/format.js";
import { fill, h } from "../ui/dom.js";
import { offer } from "../ui/last-action.js";
import { button, card, download, facts, failure, load, notice, pageHeader, prose, toast } from "../ui/widgets.js";
import { continuousCard } from "./backup/continuous.js";

const MAX_BYTES = 512_000_000;
const ENCRYPTED_MAGIC = "CONUREBE";
const TOO_LARGE = "The store is larger than 512 MB. Use the command below.";
const KVS_CONTENTS = `the keys that this node has, and its member list. Users are not included: ${IS_COMPANION ? "they are in the cluster's backup" : "keep a copy of the users file"}.`;
const ACTION = { title: "Download a backup", path: "backup", words: ["backup", "conuredb.backup"] };

/** @param {HTMLElement} root @param {AbortSignal} signal */
export function backupPage(root, signal) {
  const [summary, result, restore] = [h("div"), h("div"), h("div")];
  const file = { name: "conuredb.backup", isEncrypted: false, keyId: "" };
  const describe = (/** @type {Partial<typeof file>} */ known) =>
    fill(restore, restoreCommands(Object.assign(file, known)));
  describe({});
  const start = button(
    "Download backup",
    async () => {
      if (start.ariaBusy) return;
      start.ariaBusy = "true";
      await fetchBackup(result, signal).then(describe, (error) =>
        signal.aborted ? toast("The download was canceled") : fill(result, failure(error)),
      );
      start.ariaBusy = null;
    },
    { class: "primary" },
  );
  fill(
    root,
    pageHeader("Backup", "BACKUP.md"),
    continuousCard(signal),
    card(
      "Snapshot",
      start,
      prose(
        `One file with ${session.isKvs ? KVS_CONTENTS : "all keys, leases and users at one revision."} Writes continue while it is taken.`,
      ),
      summary,
      result,
    ),
    card(
      "From the command line",
      null,
      prose("This works at any size, and on a schedule."),
      command(conuresh(ACTION.words, BASE)),
    ),
    card("Verify and restore", null, prose("A restore creates a new node in an empty directory."), restore),
  );
  offer(ACTION);
  if (!session.permissions.monitor) return;
  load(summary, signal, async () => {
    /** @type {import("../lib/health.js").Status} */
    const { db_bytes_live, revision, node_id, encryption } = await requestJson({ path: "status" }, signal);
    if (encryption) describe({ isEncrypted: true, keyId: encryption.key_id });
    fill(summary, facts({ "Size of the store": size(db_bytes_live), Revision: `${revision}`, Source: node_id }));
    start.hidden = db_bytes_live > MAX_BYTES;
    if (start.hidden) fill(result, notice("info", TOO_LARGE));
  });
}

/** Shows commands, whose lines do not break inside a flag. @param {string} text */
const command = (text) =>
  h(
    "pre",
    "value",
    text.split(/(?<= )(--[\w-]+)/).map((part, at) => (at % 2 ? h("span", "flag", part) : part)),
  );

/** @param {{name: string, isEncrypted: boolean, keyId: string}} file */
function restoreCommands({ name, isEncrypted, keyId }) {
  const key = isEncrypted ? " --encryption-key-file KEY_FILE" : "";
  const node = session.isKvs ? connection.node : "node1";
  const directory = IS_COMPANION ? "restored/eventual" : session.isKvs ? `restored/${node}` : "restored";
  return [
    isEncrypted &&
      prose(
        `The file is encrypted. Replace \`KEY_FILE\` with a file that holds ${keyId ? `key \`${keyId}\`` : "this node's key"}.`,
      ),
    command(
      `conure-db verify-backup ${name}${key}\nconure-db restore --from ${name} --node-id ${quote(node)} --data-dir ${quote(directory)}${key}`,
    ),
  ];
}

/** @param {HTMLElement} result @param {AbortSignal} signal */
async function fetchBackup(result, signal) {
  const stale = Boolean(connection.notReady) || undefined;
  const { body, headers } = await open({ ...ACTION, query: { stale } }, signal);
  const parts = [];
  let bytes = 0;
  for (const reader = body?.getReader(); reader;) {
    const { value } = await reader
      .read()
      .catch(() => Promise.reject(new Error("The transfer was interrupted, so no file was saved. Try again.")));
    if (!value) break;
    parts.push(value);
    fill(result, `${size((bytes += value.length))} received…`);
    if (bytes <= MAX_BYTES) continue;
    await reader.cancel();
    throw new Error(TOO_LARGE);
  }
  const revision = headers.get("X-Conure-Revision");
  const name = `conuredb-${Number(revision)}.backup`;
  download(parts, name);
  const caveat = stale && " It is this node's local state, and may lack the latest writes.";
  fill(result, notice(stale ? "warning" : "good", `Downloaded revision ${revision} (${size(bytes)}).`, caveat));
  return {
    name,
    isEncrypted:
      (await new Blob(parts.slice(0, ENCRYPTED_MAGIC.length)).slice(0, ENCRYPTED_MAGIC.length).text()) ===
      ENCRYPTED_MAGIC,
  };
}
