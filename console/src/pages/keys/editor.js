// The editor. Every save is conditional on the version that the user has seen, and a draft outlives its view.

import { hasCode, isRetryable } from "../../api/http.js";
import { getKey, putAction } from "../../api/keys.js";
import { session } from "../../api/session.js";
import { MAX_KEY_BYTES, escape, unescape } from "../../lib/bytes.js";
import { fromEditable, toEditable, toEscaped } from "../../lib/editing.js";
import { number, size } from "../../lib/format.js";
import { formatJson, jsonError } from "../../lib/json.js";
import { comparison } from "../../ui/comparison.js";
import { dialog } from "../../ui/dialog.js";
import { fill, h, patch } from "../../ui/dom.js";
import { perform } from "../../ui/last-action.js";
import { button, empty, failure, field, go, input, notice, segments, toast } from "../../ui/widgets.js";

/**
 * @import {Action, Stored} from "../../api/keys.js"
 * @import {Bytes} from "../../lib/bytes.js"
 * @import {Editable} from "../../lib/editing.js"
 *
 * @typedef {object} DraftState
 * @property {Stored | null} base the version that a save replaces
 * @property {string} name the key, as typed
 * @property {string} ttl
 * @property {boolean} isFormatFixed whether the format no longer follows the text
 * @property {{title: string, value: Bytes}} [file] a value that is saved instead of the text
 * @property {Action} [pending] the last save, which is repeated unchanged if its outcome is unknown
 * @typedef {Editable & DraftState} Draft
 */

/** A text area becomes too slow to type in beyond this. */
const MAX_EDIT_BYTES = 256 * 1024;

/** The highest setting of `limits.max_value_bytes`. */
const MAX_UPLOAD_BYTES = 64 * 1024 * 1024;

/** The unsaved edits by key; null is the new key. @type {Map<string | null, Draft>} */
export const drafts = new Map();
addEventListener("beforeunload", (event) => drafts.size && event.preventDefault());

/**
 * Opens the editor. Returns the function that tells it the key's current version.
 * @param {import("../keys.js").View} view @param {string | null} key @param {Stored | null} base
 * @param {string} prefix the folder of a new key
 */
export function editor({ pane, tree, signal }, key, base, prefix = "") {
  const draft = drafts.get(key) ?? newDraft(key ?? prefix, base);
  const [news, messages] = [h("div"), h("div", "stack")];
  const name = input({ class: "mono", value: draft.name, oninput: () => change({ name: name.value }) });
  const expires = draft.base?.lease || draft.base?.expiresAt;
  const ttl = input({
    value: draft.ttl,
    placeholder: expires ? "unchanged" : "never",
    oninput: () => change({ ttl: ttl.value }),
  });
  const value = valueInput(draft, change, report);

  /** @param {Partial<Draft>} fields */
  function change(fields) {
    // The version of a conflict belongs to the name that was typed then.
    if (fields.name !== undefined) fill(messages);
    drafts.set(key, Object.assign(draft, fields, { pending: undefined }));
  }

  /** @param {unknown} error */
  function report(error) {
    fill(messages, failure(error));
    messages.scrollIntoView({ block: "nearest" });
  }

  /** @param {Stored | null} replaced */
  async function save(replaced) {
    if (form.ariaBusy) return;
    form.ariaBusy = "true";
    // Text typed during the request would be lost when it succeeds.
    for (const it of [name, ttl, value.area]) it.readOnly = true;
    await send(unescape(draft.name), replaced).catch(report);
    for (const it of [name, ttl, value.area]) it.readOnly = false;
    form.ariaBusy = null;
  }

  /** @param {string} target @param {Stored | null} replaced */
  async function send(target, replaced) {
    const bytes = validate(target, draft);
    if (!replaced && expires && !draft.ttl.trim() && !(await askForTtl())) return;
    fill(messages);
    try {
      await perform((draft.pending ??= putAction(target, bytes, replaced, draft.ttl.trim())));
    } catch (error) {
      if (!isRetryable(error)) draft.pending = undefined;
      if (!hasCode(error, "condition_failed", "lease_not_found")) throw error;
      const theirs = await getKey(target);
      fill(news);
      fill(
        messages,
        conflict(replaced, theirs, bytes, () => save(theirs)),
      );
      return messages.scrollIntoView({ block: "nearest" });
    }
    drafts.delete(key);
    toast("Saved");
    tree.add(target);
    if (!signal.aborted) go("keys", target);
  }

  /** Asks for the TTL of a key that has gone with its expiry. Without one, it would become permanent unnoticed. */
  function askForTtl() {
    const answer = input({ required: true, pattern: ".*\\S.*" });
    const action = () => change({ ttl: (ttl.value = answer.value) });
    return dialog(
      "Create the key again",
      { submit: "Create", action },
      h("p", {}, "This key had an expiry, which cannot be kept."),
      field("TTL", answer, "For example 30s or 7d, or never."),
    );
  }

  async function cancel() {
    if (drafts.has(key) && !(await dialog("Discard your changes?", { submit: "Discard", isDangerous: true }))) return;
    drafts.delete(key);
    go(key ? "keys" : "folder", key ?? prefix);
  }

  const buttons = h(
    "div",
    "actions",
    button("Cancel", cancel, { "aria-keyshortcuts": "Escape" }),
    h("button", { class: "primary", "aria-keyshortcuts": "Control+S" }, "Save"),
  );
  const form = h(
    "form",
    "stack",
    news,
    messages,
    !key && field("Key", name, "Write any byte as \\xNN."),
    value.element,
    h("div", "heading", field("TTL", ttl, "For example 30s or 7d, or never."), buttons),
  );
  form.onsubmit = (event) => {
    event.preventDefault();
    save(draft.base);
  };
  signal.addEventListener("abort", () => drafts.has(key) && toast("Your unsaved edit is kept in this tab"));
  fill(pane, form);
  name.setSelectionRange(draft.name.length, draft.name.length);
  (key ? value.area : name).focus();

  return (/** @type {Stored | null} */ current) => {
    if (form.ariaBusy || messages.firstChild || current?.revision === draft.base?.revision) return;
    patch(
      news,
      notice(
        "warning",
        `This key was ${current ? "changed" : "deleted"} while you were editing. Save to compare the versions.`,
      ),
    );
  };
}

/** @param {string} key @param {Stored | null} base @returns {Draft} */
function newDraft(key, base) {
  const file =
    base && base.value.length > MAX_EDIT_BYTES ? { title: "Too large to edit here", value: base.value } : undefined;
  const editable = toEditable(base && !file ? base.value : new Uint8Array());
  // The clients of a KVS store expect JSON.
  if (session.isKvs && !base) editable.format = "JSON";
  return { ...editable, base, file, name: escape(key), ttl: "", isFormatFixed: Boolean(base) || session.isKvs };
}

/** Returns the value to save. @param {string} key @param {Draft} draft */
function validate(key, draft) {
  if (!key) throw new Error("Enter a key.");
  if (key.length > MAX_KEY_BYTES) throw new Error(`The key has ${number(key.length)} bytes. Shorten it to 4,096.`);
  if (draft.file) return draft.file.value;
  const error = draft.format === "JSON" && jsonError(draft.text);
  if (error) throw new Error(`Invalid JSON: ${error}. Correct it, or choose Text to save it as it is.`);
  return fromEditable(draft);
}

/** @param {Stored | null} base @param {Stored | null} theirs @param {Bytes} mine @param {() => void} overwrite */
function conflict(base, theirs, mine, overwrite) {
  const what = !theirs
    ? `${base?.lease || base?.expiresAt ? "expired or " : ""}was deleted after you opened it`
    : base
      ? "was changed after you opened it"
      : "already exists";
  return [
    notice("warning", `Not saved: this key ${what}. Merge what you need into your version below, or cancel.`),
    comparison(
      { title: theirs ? `Stored (revision ${theirs.revision})` : "Deleted", value: theirs?.value },
      { title: "Yours", value: mine },
    ),
    h(
      "div",
      "actions",
      button(theirs ? `Replace revision ${theirs.revision} with mine` : "Create it again", overwrite, {
        class: "risky",
      }),
    ),
  ];
}

/** @param {Draft} draft @param {(fields: Partial<Draft>) => void} change @param {(error: unknown) => void} report */
function valueInput(draft, change, report) {
  const [toolbar, note] = [h("div", "heading"), h("div")];
  const area = h("textarea", { rows: 14, spellcheck: "false", autocapitalize: "off", "aria-label": "Value" });
  const picker = h("input", { type: "file", hidden: true, onchange: () => upload().catch(report) });

  /** @param {Partial<Draft>} fields */
  function update(fields) {
    change(fields);
    render();
  }

  /** @param {Editable["format"]} format */
  function choose(format) {
    const editable = (format === "Escaped" ? toEscaped : toEditable)(fromEditable(draft));
    if (format !== "Escaped" && editable.format === "Escaped")
      return report("Only Escaped preserves all bytes of this value.");
    update({ ...editable, format, isFormatFixed: true });
  }

  async function upload() {
    const file = picker.files?.[0];
    picker.value = "";
    if (!file) return;
    if (file.size > MAX_UPLOAD_BYTES)
      throw new Error(`${file.name} has ${size(file.size)}, more than any node accepts. Split it.`);
    update({ file: { title: file.name, value: new Uint8Array(await file.arrayBuffer()) } });
  }

  function render() {
    const { file, format, text } = draft;
    const indent = () =>
      jsonError(text) ? report(`Invalid JSON: ${jsonError(text)}.`) : update({ text: formatJson(text) });
    const tools = [
      !file && format === "JSON" && button("Indent", indent, { class: "small" }),
      button("Upload file", () => picker.click(), { class: "small" }),
    ];
    patch(
      toolbar,
      !file && segments("Format", ["Text", "JSON", "Escaped"], format, choose),
      h("div", "actions", tools),
    );
    const hint = format === "Escaped" && h("small", {}, "\\xNN stands for one byte.");
    patch(
      note,
      file
        ? empty(
            file.title,
            `${size(file.value.length)}, saved byte for byte.`,
            button("Type a value instead", () => update({ file: undefined })),
          )
        : hint,
    );
    area.hidden = Boolean(file);
    if (area.value !== text) area.value = text;
  }

  area.oninput = () =>
    update({
      text: area.value,
      format: draft.isFormatFixed ? draft.format : /^\s*(\{|\[\s*[[{"])/.test(area.value) ? "JSON" : "Text",
    });
  render();
  return { area, element: [toolbar, area, note, picker] };
}
