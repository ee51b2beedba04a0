// The tree of prefixes. Keyboard navigation follows ARIA's tree pattern.
//
// An open prefix holds one page of its children, so the cost of the tree does not depend on the
// number of keys. A refresh reuses the rows' DOM elements, so the focus is not lost.

import { call } from "./api.js";
import { el, nextPaint, setText } from "./dom.js";
import { label, plural, rate, size } from "./format.js";
import { Previews } from "./previews.js";

/**
 * @typedef {object} Level An open prefix.
 * @property {Base64[]} starts The start key of each page visited. The last of these pages is shown.
 * @property {Responses["Space.Children"]} page
 *
 * @typedef {object} Row A key, a prefix, or a link to the previous or next page.
 * @property {string} id
 * @property {Bytes} parent
 * @property {number} depth
 * @property {string} name
 * @property {Bytes} [prefix] Set if the row can be opened.
 * @property {TreeChild} [child]
 * @property {Int64} revision The revision of the row's page.
 * @property {number} [share] The row's fraction of the total bytes on its page.
 * @property {() => unknown} activate
 */

/** A prefix without siblings is opened automatically on load, down to this depth. */
const AUTO_OPEN_LEVELS = 3;

/** Each level costs a request, and a key can have thousands. */
const MAX_REVEALED_LEVELS = 16;

/** A prefix is opened automatically if the tree's rows and the prefix's keys are at most this many. */
const SMALL_TREE_ROWS = 40;

/** No small prefix is opened once this many are open, because each costs a request per refresh. */
const SMALL_TREE_PREFIXES = 16;

export class Tree {
  element = el("div", { role: "tree", ariaLabel: "Keys", onkeydown: (event) => this.#press(event) });
  showsDeleted = false;
  isLargestFirst = false;
  /** @type {Map<Bytes, Level>} */
  #levels = new Map();
  /** @type {Map<string, HTMLElement>} */
  #elements = new Map();
  /** @type {Row[]} */
  #rows = [];
  /** The index of the row that the Tab key focuses. */
  #active = 0;
  #selected = "";
  #previews;

  /**
   * @param {Bytes} root @param {Bytes} separator
   * @param {(key: Bytes, isPrefix: boolean) => void} onSelect @param {AbortSignal} signal
   */
  constructor(root, separator, onSelect, signal) {
    this.root = root;
    this.separator = separator;
    this.onSelect = onSelect;
    this.signal = signal;
    this.#previews = new Previews(signal);
  }

  /** @param {Bytes} [key] The key to show and select. */
  async start(key) {
    if (key?.startsWith(this.root)) await this.#reveal(key);
    else await this.#openSinglePrefixes();
    await this.#openSmallPrefixes(new Set());
  }

  async #openSinglePrefixes() {
    for (let prefix = this.root, depth = 0; depth < AUTO_OPEN_LEVELS; depth++) {
      const [first, second] = (await this.#open(prefix)).children ?? [];
      if (second || !first?.is_prefix) return;
      prefix = atob(first.key);
    }
  }

  /**
   * Works from the top down, so that the first rows have values even if a limit is reached.
   * @param {Set<string>} skippedIds The rows to leave as they are.
   */
  async #openSmallPrefixes(skippedIds) {
    while (this.#levels.size < SMALL_TREE_PREFIXES) {
      const freeRows = SMALL_TREE_ROWS - this.#rows.length;
      const closed = this.#rows.filter(({ id, prefix }) => prefix && !this.#levels.has(prefix) && !skippedIds.has(id));
      const small = closed.find(({ child }) => child?.usage?.keys && Number(child.usage.keys) <= freeRows);
      if (!small?.prefix) return;
      skippedIds.add(small.id);
      await this.#open(small.prefix);
    }
  }

  /**
   * Opens each prefix of the key, on a page that has the next one.
   * @param {Bytes} key
   */
  async #reveal(key) {
    this.#selected = `key ${key}`;
    for (let prefix = this.root, depth = 0; depth < MAX_REVEALED_LEVELS; depth++) {
      const end = key.indexOf(this.separator, prefix.length);
      const child = end < 0 ? key : key.slice(0, end + this.separator.length);
      const { next } = await this.#open(prefix);
      if (next && atob(next) <= child) await this.#open(prefix, [btoa(child)]);
      if (end < 0) return;
      prefix = child;
    }
  }

  async refresh() {
    for (const [prefix, level] of this.#levels) level.page = await this.#fetch(prefix, level.starts);
    // Only new prefixes are opened, because the user may have closed the others.
    const knownIds = new Set(this.#elements.keys());
    this.#render();
    await this.#openSmallPrefixes(knownIds);
  }

  /** @param {Bytes} prefix @param {Base64[]} starts @returns {Promise<Level["page"]>} */
  async #fetch(prefix, starts) {
    const [separator, start] = [btoa(this.separator), starts.at(-1)];
    const request = { prefix: btoa(prefix), separator, start, include_deleted: this.showsDeleted };
    const page = await call("Space.Children", request, this.signal);
    return request.include_deleted === this.showsDeleted ? page : this.#fetch(prefix, starts);
  }

  /** @param {Bytes} prefix @param {Base64[]} starts */
  async #open(prefix, starts = []) {
    const page = await this.#fetch(prefix, starts);
    this.#forget(prefix);
    this.#levels.set(prefix, { starts, page });
    this.#render();
    return page;
  }

  /** @param {Bytes} prefix */
  #forget(prefix) {
    for (const open of this.#levels.keys()) if (open.startsWith(prefix)) this.#levels.delete(open);
  }

  /** @param {Bytes} prefix */
  async #toggle(prefix) {
    if (!this.#levels.has(prefix)) return this.#open(prefix);
    this.#forget(prefix);
    this.#render();
  }

  /** @param {Bytes} parent @param {number} depth @returns {Generator<Row>} */
  *#rowsBelow(parent, depth) {
    const level = this.#levels.get(parent);
    if (!level) return;
    const { children = [], next } = level.page;
    const { revision } = level.page.header;
    /** @param {string} name @param {Base64[]} starts */
    const step = (name, starts) => {
      const activate = async () => {
        await this.#open(parent, starts);
        this.#focus(this.#rows.findIndex((row) => row.parent === parent));
      };
      return { id: `${name} ${parent}`, parent, depth, name, revision, activate };
    };
    if (level.starts.length) yield step("Previous page", level.starts.slice(0, -1));
    const bytesOf = (/** @type {TreeChild} */ child) => Number(child.usage?.bytes ?? 0);
    const total = children.reduce((sum, child) => sum + bytesOf(child), 0);
    for (const child of this.isLargestFirst ? [...children].sort((a, b) => bytesOf(b) - bytesOf(a)) : children) {
      const key = atob(child.key);
      const [id, prefix] = child.is_prefix ? [`prefix ${key}`, key] : [`key ${key}`];
      const activate = async () => {
        this.#selected = id;
        // Draw the new level first. Loading the prefix's details at the same time would delay it.
        if (prefix) await this.#toggle(prefix).then(nextPaint);
        else this.#render();
        if (this.#selected === id && !this.signal.aborted) this.onSelect(key, Boolean(prefix));
      };
      const [name, share] = [label(key.slice(parent.length) || key), bytesOf(child) / total];
      yield { id, parent, depth, name, prefix, child, revision, share, activate };
      if (prefix) yield* this.#rowsBelow(prefix, depth + 1);
    }
    if (next) yield step("Next page", [...level.starts, next]);
  }

  #render() {
    const [activeId, hadFocus] = [this.#rows[this.#active]?.id, this.element.contains(document.activeElement)];
    this.#rows = [...this.#rowsBelow(this.root, 1)];
    const indexes = new Map(this.#rows.map((row, index) => [row.id, index]));
    this.#active = indexes.get(activeId) ?? Math.max(0, Math.min(this.#active, this.#rows.length - 1));
    for (const [id, element] of this.#elements) {
      if (indexes.has(id)) continue;
      this.#elements.delete(id);
      this.#previews.forget(element);
      element.remove();
    }
    let following = this.element.firstChild;
    for (const [index, row] of this.#rows.entries()) {
      const element = this.#elements.get(row.id) ?? createRow(row);
      if (element !== following) this.element.insertBefore(element, following);
      following = element.nextSibling;
      this.#elements.set(row.id, element);
      element.tabIndex = index === this.#active ? 0 : -1;
      element.ariaSelected = String(row.id === this.#selected);
      element.ariaExpanded = row.prefix ? String(this.#levels.has(row.prefix)) : null;
      element.onclick = () => {
        this.#focus(index);
        row.activate();
      };
      if (row.child) showFigures(element, row, row.child);
      if (row.child && !row.prefix) this.#previews.show(element, row.child, row.revision);
    }
    if (hadFocus && !this.element.contains(document.activeElement)) this.#focus(this.#active);
  }

  /**
   * Does nothing if there is no such row.
   * @param {number} index
   */
  #focus(index) {
    const element = this.#elements.get(this.#rows[index]?.id);
    if (!element) return;
    this.element.children[this.#active].setAttribute("tabindex", "-1");
    this.#active = index;
    element.tabIndex = 0;
    element.focus();
  }

  /** @param {KeyboardEvent} event */
  #press(event) {
    const [rows, index] = [this.#rows, this.#active];
    const { prefix, parent, activate } = rows[index];
    const isOpen = prefix !== undefined && this.#levels.has(prefix);
    const action = {
      ArrowDown: () => this.#focus(index + 1),
      ArrowUp: () => this.#focus(index - 1),
      ArrowRight: () => (isOpen ? this.#focus(index + 1) : prefix && this.#toggle(prefix)),
      ArrowLeft: () => (isOpen ? this.#toggle(prefix) : this.#focus(rows.findIndex((row) => row.prefix === parent))),
      Home: () => this.#focus(0),
      End: () => this.#focus(rows.length - 1),
      Enter: activate,
      " ": activate,
    }[event.key];
    if (!action || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    action();
  }
}

/** @param {Row} row */
function createRow({ name, depth, child, prefix }) {
  const cells = [
    el("span", child ? "mono" : "step", name),
    el("span", child && !prefix ? "preview" : "count"),
    el("span", "growth"),
    el("span", "share"),
  ];
  const element = el("div", { role: "treeitem", ariaLevel: String(depth) }, ...cells);
  element.style.setProperty("--depth", String(depth));
  return element;
}

/** @param {HTMLElement} element @param {Row} row @param {TreeChild} child */
function showFigures(element, { prefix, share }, { usage = {}, growth }) {
  const [, keysCell, growthCell, sizeCell] = element.children;
  const bytes = usage.keys ? size(usage.bytes) : "deleted";
  setText(growthCell, rate(growth));
  if (prefix) setText(keysCell, plural(usage.keys, "key"));
  setText(sizeCell, bytes);
  element.style.setProperty("--share", String(share || 0));
  element.classList.toggle("deleted", !usage.keys);
}
