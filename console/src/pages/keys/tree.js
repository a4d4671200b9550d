// The key tree. It is a flat list of the rows of all open folders. A placeholder row stands for the rest of a folder, and
// loads the next page when it scrolls into view.

import { listKeys } from "../../api/keys.js";
import { scopes } from "../../api/schedule.js";
import { escape } from "../../lib/bytes.js";
import { fill, h } from "../../ui/dom.js";
import { empty, go, icon, load, notice } from "../../ui/widgets.js";
import { ROW_PX, onViewChange, visibleRows } from "../../ui/window.js";

/**
 * @typedef {object} Row
 * @property {"key" | "folder" | "more"} kind
 * @property {string} key for a placeholder, the start of its page
 * @property {string} parent the prefix under which it is listed
 * @property {number} depth
 * @property {string} [contains] for a placeholder, the text that its keys contain
 * @property {boolean} [expires]
 * @property {boolean} [isLoading]
 */

/** Browsers limit the height of an element to about 17 million pixels. */
const MAX_ROWS = 500_000;

export class Tree {
  #content = h("div", { role: "none" });
  element = h("div", { class: "tree", role: "tree", tabindex: 0, "aria-label": "Keys" }, this.#content);
  status = h("div");
  delimiter = "/";
  /** The search text, and whether it may occur anywhere in a key instead of being its prefix. */
  #text = "";
  #isAnywhere = false;
  /** @type {Row[]} */
  #rows = [];
  /** @type {Set<string>} */
  #open = new Set();
  /** The index of the row that the arrow keys move from. */
  #cursor = 0;
  #selected = { key: "", kind: "", isRevealed: true };
  #nextScope;
  #signal;

  /** @param {AbortSignal} signal */
  constructor(signal) {
    this.#nextScope = scopes(signal);
    this.#signal = signal;
    this.element.onkeydown = (event) => this.#handleKey(event);
    onViewChange(this.element, signal, () => this.#render());
  }

  /** @param {string} text @param {string} delimiter @param {boolean} isAnywhere */
  search(text, delimiter, isAnywhere) {
    const isNew = text !== this.#text;
    [this.#text, this.delimiter, this.#isAnywhere] = [text, delimiter, isAnywhere && text !== ""];
    this.reload();
    this.#selected.isRevealed = isNew;
  }

  /** Starts again from the top, and reveals the selected row. */
  reload() {
    [this.#selected.isRevealed, this.#cursor, this.#signal] = [false, 0, this.#nextScope()];
    this.#rows = [this.#root()];
    fill(this.status);
    this.#render();
  }

  /** Loads the rows again down to those in view, and only then replaces them, so that the view stays where it is. */
  refresh() {
    const signal = (this.#signal = this.#nextScope());
    const top = () => Math.floor(this.element.scrollTop / ROW_PX);
    const bottom = () =>
      this.#rows[Math.min(top() + Math.ceil(this.element.clientHeight / ROW_PX), this.#rows.length - 1)];
    for (const row of this.#rows) row.isLoading = false;
    fill(this.status);
    load(this.status, signal, async () => {
      const rows = [this.#root()];
      for (let at = 0; at < rows.length && rows[at].key <= (bottom()?.key ?? "") && rows.length < MAX_ROWS;) {
        if (rows[at].kind === "more") rows.splice(at, 1, ...(await this.#fetchRows(rows[at], signal)));
        else at++;
      }
      const moved = (/** @type {number} */ index) => {
        const found = rows.findIndex((it) => it.key >= (this.#rows[index]?.key ?? ""));
        return found < 0 ? Math.max(0, rows.length - 1) : found;
      };
      const offset = this.element.scrollTop && this.element.scrollTop + (moved(top()) - top()) * ROW_PX;
      [this.#cursor, this.#rows, this.#selected.isRevealed] = [moved(this.#cursor), rows, true];
      visibleRows(this.element, this.#content, rows.length);
      this.element.scrollTop = offset;
      this.#render();
    });
  }

  /** @param {string} key */
  parentOf(key) {
    const at = this.delimiter ? key.lastIndexOf(this.delimiter) : -1;
    return at < 0 ? "" : key.slice(0, at + this.delimiter.length);
  }

  /** Highlights a row, and opens the folders above it. @param {string} key @param {boolean} isFolder */
  select(key, isFolder) {
    this.#selected = { key, kind: isFolder ? "folder" : "key", isRevealed: !key };
    this.#reveal();
    this.#render();
  }

  /** Makes a key appear that has been written. @param {string} key */
  add(key) {
    if (!this.#rows.some((row) => row.kind === "key" && row.key === key)) this.reload();
  }

  /** Drops a deleted key or folder, and the folders that this empties. @param {string} key @param {boolean} isFolder */
  remove(key, isFolder) {
    const rows = this.#rows.filter((row) => {
      if (isFolder) return !(row.kind === "more" ? row.parent : row.key).startsWith(key);
      return row.kind !== "key" || row.key !== key;
    });
    for (let index = rows.length - 1; index >= 0; index--) {
      if (this.#isOpen(rows[index]) && !(rows[index + 1]?.depth > rows[index].depth)) rows.splice(index, 1);
    }
    this.#rows = rows;
    this.#moveTo(this.#cursor);
  }

  /** @returns {Row} */
  #root(isAnywhere = this.#isAnywhere) {
    const prefix = isAnywhere ? "" : this.#text;
    return { kind: "more", key: prefix, parent: prefix, depth: 0, contains: isAnywhere ? this.#text : undefined };
  }

  /** @param {Row} row */
  #isOpen = (row) => row.kind === "folder" && this.#open.has(row.key);

  /** @param {Row} row */
  #isSelected = (row) => row.key === this.#selected.key && row.kind === this.#selected.kind;

  /** Takes one step towards the selected row. Each page that loads takes the next. */
  #reveal() {
    const { key, isRevealed } = this.#selected;
    if (isRevealed) return;
    const index = this.#rows.findLastIndex(
      (row) => this.#isSelected(row) || (row.kind === "folder" && key.startsWith(row.key)),
    );
    const row = this.#rows[index];
    if (row && !this.#isSelected(row) && !this.#isOpen(row)) this.#toggle(index);
    this.#selected.isRevealed = (row && this.#isSelected(row)) || this.#rows[index + 1]?.kind !== "more";
    if (row) this.#moveTo(index);
  }

  /** @param {number} index */
  #toggle(index) {
    const row = this.#rows[index];
    if (this.#open.delete(row.key)) {
      let end = index + 1;
      while (this.#rows[end]?.depth > row.depth) end++;
      this.#rows.splice(index + 1, end - index - 1);
    } else {
      this.#open.add(row.key);
      this.#rows.splice(index + 1, 0, contentsOf(row));
    }
  }

  /** @param {Row} placeholder @param {AbortSignal} signal @returns {Promise<Row[]>} */
  async #fetchRows({ key: start, parent, depth, contains }, signal) {
    const { entries, next } = await listKeys(
      { prefix: parent, start, contains, delimiter: contains ? "" : this.delimiter },
      signal,
    );
    // If no key begins with the text, the user is probably looking for a part of one.
    if (parent && !depth && start === parent && !entries.length && !next) return [this.#root(true)];
    const rows = entries.flatMap(({ key, isFolder, lease, expires_at_ms }) => {
      /** @type {Row} */
      const row = { kind: isFolder ? "folder" : "key", key, parent, depth, expires: Boolean(lease || expires_at_ms) };
      return this.#isOpen(row) ? [row, contentsOf(row)] : row;
    });
    if (next) rows.push({ kind: "more", key: next, parent, depth, contains });
    return rows;
  }

  /** @param {Row} placeholder */
  async #loadPage(placeholder) {
    const rows = await this.#fetchRows(placeholder, this.#signal);
    const index = this.#rows.lastIndexOf(placeholder);
    if (index < 0) return;
    this.#rows.splice(index, 1, ...rows);
    if (this.#cursor > index) this.#cursor += rows.length - 1;
    this.#reveal();
    this.#render();
  }

  /** @param {number} index */
  #moveTo(index) {
    this.#cursor = Math.max(0, Math.min(index, this.#rows.length - 1));
    visibleRows(this.element, this.#content, this.#rows.length);
    const [top, { scrollTop, clientHeight }] = [this.#cursor * ROW_PX, this.element];
    this.element.scrollTop = Math.min(top, Math.max(scrollTop, top + ROW_PX - clientHeight));
    this.#render();
  }

  /** @param {number} index */
  #activate(index) {
    const { kind, key } = this.#rows[index];
    if (kind === "folder") this.#toggle(index);
    if (kind !== "more") go(kind === "key" ? "keys" : "folder", key);
    return index;
  }

  /** @param {KeyboardEvent} event */
  #handleKey(event) {
    const [at, page] = [this.#cursor, Math.floor(this.element.clientHeight / ROW_PX)];
    const row = this.#rows[at];
    /** @type {Record<string, () => number | void>} */
    const moves = {
      ArrowDown: () => at + 1,
      ArrowUp: () => at - 1,
      PageDown: () => at + page,
      PageUp: () => at - page,
      Home: () => 0,
      End: () => Infinity,
      Enter: () => this.#activate(at),
      ArrowRight: () => (this.#isOpen(row) ? at + 1 : row.kind === "folder" ? this.#toggle(at) : at),
      ArrowLeft: () => {
        if (this.#isOpen(row)) return this.#toggle(at);
        return row.depth ? this.#rows.findLastIndex((it, index) => index < at && it.depth < row.depth) : at;
      },
    };
    if (!row || !moves[event.key] || event.altKey || event.metaKey) return;
    event.preventDefault();
    this.#moveTo(moves[event.key]() ?? at);
  }

  #render() {
    this.element.hidden = this.#rows.length === 0;
    const [first, end] = visibleRows(this.element, this.#content, this.#rows.length);
    const rows = this.#rows.slice(first, end);
    fill(
      this.#content,
      rows.map((row, offset) => this.#renderRow(row, first + offset)),
    );
    const isCursorShown = this.#cursor >= first && this.#cursor < end;
    this.element.setAttribute("aria-activedescendant", isCursorShown ? `row-${this.#cursor}` : "");
    if (this.element.hidden)
      fill(this.status, empty("No keys", this.#text ? "No key contains this text." : "Keys appear here as a tree."));
    for (const row of rows.filter((it) => it.kind === "more" && !it.isLoading)) {
      row.isLoading = this.#rows.length < MAX_ROWS;
      if (row.isLoading) load(this.status, this.#signal, () => this.#loadPage(row));
      else fill(this.status, notice("warning", "The tree is full. Search for a longer text to see more keys."));
    }
  }

  /** @param {Row} row @param {number} index */
  #renderRow(row, index) {
    const name = row.kind === "more" ? "Loading…" : escape((row.depth && row.key.slice(row.parent.length)) || row.key);
    const attributes = {
      id: `row-${index}`,
      role: "treeitem",
      class: index === this.#cursor && "cursor",
      title: name,
      "aria-level": row.depth + 1,
      "aria-selected": this.#isSelected(row),
      "aria-expanded": row.kind === "folder" ? this.#isOpen(row) : undefined,
      onclick: () => this.#moveTo(this.#activate(index)),
    };
    const element = h(
      "div",
      attributes,
      icon(row.kind === "key" ? "keys" : "chevron"),
      h("span", "clip", name),
      row.expires && h("small", {}, "TTL"),
    );
    element.style.setProperty("--depth", `${Math.min(row.depth, 12)}`);
    return element;
  }
}

/** @param {Row} folder @returns {Row} */
const contentsOf = ({ key, depth }) => ({ kind: "more", key, parent: key, depth: depth + 1 });
