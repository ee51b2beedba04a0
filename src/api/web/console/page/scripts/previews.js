// Shows the start of each value beside its key in the tree.
//
// The API returns only whole values. To keep the cost independent of the store, a value is read
// only if its row is on the screen and the tree has reported that it is small. It is read at the
// revision of that report, so it cannot have grown meanwhile.

import { get } from "./api.js";
import { el, fill } from "./dom.js";

/** For a key and its value together. A screen of 25 rows then reads at most 100 kB per refresh. */
const MAX_PREVIEWED_BYTES = 4000;

/** A browser opens six connections to a server. The other three stay free for the user's actions. */
const MAX_PREVIEW_READS = 3;

export class Previews {
  /** @type {WeakMap<Element, {key: Bytes, revision: Int64, isRequested: boolean}>} By row. */
  #wanted = new WeakMap();
  /** @type {Set<Element>} */
  #visibleRows = new Set();
  #runningReads = 0;
  #signal;
  #observer = new IntersectionObserver((entries) => {
    for (const { target, isIntersecting } of entries) {
      if (isIntersecting && target.isConnected) this.#visibleRows.add(target);
      else this.#visibleRows.delete(target);
    }
    this.#startReads();
  });

  /** @param {AbortSignal} signal */
  constructor(signal) {
    this.#signal = signal;
    signal.addEventListener("abort", () => this.#observer.disconnect());
  }

  /** @param {Element} row @param {TreeChild} child @param {Int64} revision The revision of the child's size. */
  show(row, child, revision) {
    const key = atob(child.key);
    const placeholder = placeholderFor(key, child.usage);
    if (placeholder !== undefined) {
      this.forget(row);
      return fill(previewCell(row), el("i", {}, placeholder));
    }
    if (this.#wanted.get(row)?.revision === revision) return;

    this.#wanted.set(row, { key, revision, isRequested: false });
    this.#observer.observe(row);
    this.#startReads();
  }

  /** @param {Element} row */
  forget(row) {
    this.#wanted.delete(row);
    this.#visibleRows.delete(row);
    this.#observer.unobserve(row);
  }

  #startReads() {
    for (const row of [...this.#visibleRows]) {
      if (this.#runningReads === MAX_PREVIEW_READS || this.#signal.aborted) return;
      const wanted = this.#wanted.get(row);
      if (!wanted || wanted.isRequested) continue;

      // Move the row to the end, so that every row gets its turn on a slow connection.
      this.#visibleRows.delete(row);
      this.#visibleRows.add(row);
      wanted.isRequested = true;
      this.#runningReads++;
      this.#read(row, wanted).finally(() => {
        this.#runningReads--;
        this.#startReads();
      });
    }
  }

  /** @param {Element} row @param {{key: Bytes, revision: Int64}} wanted */
  async #read(row, wanted) {
    try {
      const reading = get(wanted.key, Number(wanted.revision), this.#signal);
      const [kv, { valuePreview }] = await Promise.all([reading, import("./value.js")]);
      if (this.#wanted.get(row) === wanted) fill(previewCell(row), ...valuePreview(atob(kv?.value ?? "")));
    } catch {
      // The revision may have been compacted. The tree's next refresh tries again, and reports
      // a lost connection or permission.
      if (this.#wanted.get(row) !== wanted) return;
      this.#wanted.delete(row);
      fill(previewCell(row), el("i", {}, "not loaded"));
    }
  }
}

/** @param {Element} row */
const previewCell = (row) => /** @type {Element} */ (row.querySelector(".preview"));

/**
 * The text for a value that must not be read, or undefined.
 * @param {Bytes} key @param {Usage} usage
 */
function placeholderFor(key, usage = {}) {
  if (!usage.keys) return "";
  // Kubernetes' secrets, under any --etcd-prefix, appear only when the user selects them.
  if (key.includes("/secrets/")) return "secret";
  return Number(usage.bytes) > MAX_PREVIEWED_BYTES ? "too large to preview" : undefined;
}
