// Modal forms. A form stays open, with its input, until its action has succeeded.

import { fill, h } from "./dom.js";
import { button, failure, field, input, toast } from "./widgets.js";

/**
 * @typedef {object} Options
 * @property {string} [submit] the label of the main button
 * @property {() => unknown} [action]
 * @property {boolean} [isDangerous]
 * @property {boolean} [isMandatory] whether the dialog cannot be dismissed
 * @property {string} [confirmation] a text that must be typed first
 */

let lastId = 0;

/**
 * @param {string} title @param {Options} options @param {import("./dom.js").Child[]} content
 * @returns {Promise<boolean>} whether the action succeeded
 */
export function dialog(title, { submit, action, isDangerous, isMandatory, confirmation }, ...content) {
  const [id, errors, typed] = [`dialog-${++lastId}`, h("div"), input({ class: "mono" })];
  const main = h(
    "button",
    { class: isDangerous || confirmation ? "danger" : "primary", disabled: Boolean(confirmation) },
    submit,
  );
  typed.oninput = () => (main.disabled = typed.value !== confirmation);
  const cancel = !isMandatory && button(submit ? "Cancel" : "Close", () => element.close());
  const form = h(
    "form",
    {},
    h("h2", { id }, title),
    ...content,
    confirmation && field(`Type ${confirmation} to confirm`, typed),
    errors,
    h("div", "actions", cancel, submit && main),
  );
  /** @type {HTMLDialogElement} */
  const element = h("dialog", { "aria-labelledby": id }, form);
  let running = Promise.resolve(false);

  async function run() {
    form.ariaBusy = "true";
    fill(errors);
    try {
      await action?.();
      element.close();
      return true;
    } catch (error) {
      fill(errors, failure(error));
      if (!element.open) toast(errors.textContent);
      return false;
    } finally {
      form.ariaBusy = null;
    }
  }

  form.onsubmit = (event) => {
    event.preventDefault();
    if (!form.ariaBusy) running = run();
  };
  document.body.append(element);
  element.showModal();
  return new Promise((resolve) => {
    element.onclose = async () => {
      const hasSucceeded = await running;
      if (isMandatory && !hasSucceeded) return element.showModal();
      element.remove();
      resolve(hasSucceeded);
    };
  });
}

/** Copies a text, or shows it selected: browsers offer the clipboard only on HTTPS and localhost. @param {string} text */
export async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
    toast("Copied");
  } catch {
    const area = h("textarea", { readonly: true, rows: 5 }, text);
    dialog("Copy", {}, field("Press Ctrl-C to copy", area));
    area.select();
  }
}
