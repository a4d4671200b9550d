// The dialog that copies or renames a key.

import { idempotencyKey } from "../../api/keys.js";
import { hasCode, isRetryable } from "../../api/http.js";
import { escape, unescape } from "../../lib/bytes.js";
import { operands } from "../../lib/commands.js";
import { dialog } from "../../ui/dialog.js";
import { h } from "../../ui/dom.js";
import { perform } from "../../ui/last-action.js";
import { checkbox, field, go, input, toast } from "../../ui/widgets.js";

/**
 * @param {"Copy" | "Rename"} verb @param {import("./tree.js").Tree} tree @param {string} key
 * @param {import("../../api/keys.js").Stored} stored the version that the user has seen
 */
export async function copyKey(verb, tree, key, { revision, lease, expiresAt }) {
  const [name, overwrite] = [
    input({ class: "mono", required: true, value: escape(key) }),
    checkbox("Overwrite", false, "if the new key exists"),
  ];
  let [to, attempt] = [key, idempotencyKey()];
  name.oninput = overwrite.box.oninput = () => (attempt = idempotencyKey());

  async function action() {
    const [command, { checked }] = [verb.toLowerCase(), overwrite.box];
    to = unescape(name.value);
    if (to === key) throw new Error("Enter another name.");
    await perform({
      title: `${verb} ${escape(key)}`,
      method: "POST",
      path: "kv",
      query: { key, [`${command}_to`]: to, overwrite: checked || undefined },
      headers: { "If-Match": `"${revision}"`, ...attempt },
      words: [command, "--if-revision", `${revision}`, ...(checked ? ["--overwrite"] : []), ...operands(key, to)],
    }).catch((error) => {
      if (!isRetryable(error)) attempt = idempotencyKey();
      const isOutdated = hasCode(error, "condition_failed") && "current_revision" in error.problem;
      throw isOutdated ? new Error("The key has changed since you opened this. Cancel to see the change.") : error;
    });
  }

  const expiry =
    Boolean(lease || expiresAt) && h("p", {}, `The new key has the same ${lease ? "lease" : "expiry time"}.`);
  name.setSelectionRange(name.value.length, name.value.length);
  if (!(await dialog(`${verb} key`, { submit: verb, action }, field("New key", name), overwrite.element, expiry)))
    return;
  toast(verb === "Copy" ? "Key copied" : "Renamed");
  tree.reload();
  go("keys", to);
}
