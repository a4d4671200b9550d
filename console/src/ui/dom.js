// Element construction. A string always becomes a text node, never markup.

/**
 * @typedef {Node | string | false | null | undefined} Leaf
 * @typedef {Leaf | Leaf[]} Child
 * @typedef {Record<string, string | number | boolean | undefined | ((event: never) => unknown)>} Attributes
 */

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag @param {Attributes | string} attributes or a class @param {Child[]} children
 */
export const h = (tag, attributes = {}, ...children) => build(document.createElement(tag), attributes, children);

/** @param {string} tag @param {Attributes | string} attributes @param {Child[]} children */
export const svg = (tag, attributes, ...children) =>
  build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @param {string} id */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {Element} parent @param {Child[]} children */
export const fill = (parent, ...children) => parent.replaceChildren(...nodes(children));

/**
 * Like `fill`, but updates the existing nodes, so that a refresh disturbs neither focus, selection nor scrolling. Of the
 * event handlers, only `onclick` is carried over.
 * @param {Element} parent @param {Child[]} children
 */
export function patch(parent, ...children) {
  const [existing, wanted] = [[...parent.childNodes], nodes(children)];
  wanted.forEach((node, index) => {
    const old = existing[index];
    if (!old) parent.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (old instanceof Element && node instanceof Element) {
      for (const name of old.getAttributeNames()) if (!node.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of node.attributes)
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      if (old instanceof HTMLElement && node instanceof HTMLElement) old.onclick = node.onclick;
      patch(old, [...node.childNodes]);
    } else if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
  });
  for (const old of existing.slice(wanted.length)) old.remove();
}

/** @template {Element} T @param {T} element @param {Attributes | string} attributes @param {Child[]} children */
function build(element, attributes, children) {
  for (const [name, value] of Object.entries(typeof attributes === "string" ? { class: attributes } : attributes)) {
    if (typeof value === "function") Reflect.set(element, name, value);
    else if (value !== undefined && (value !== false || name.startsWith("aria-")))
      element.setAttribute(name, `${value}`);
  }
  fill(element, ...children);
  return element;
}

/** @param {Child[]} children */
const nodes = (children) =>
  children.flat().flatMap((child) => (!child ? [] : typeof child === "string" ? new Text(child) : child));
