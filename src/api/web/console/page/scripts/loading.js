// Keeps what the page shows current, or says that it is not.
//
// Content that cannot be loaded during an outage is loaded again by itself (`Slot`). Content that
// has been loaded either is refreshed (`poll`), or says when it was read (`asOf`).

import { isOutage } from "./api.js";
import { el, note, problem, refill, setText, sleep } from "./dom.js";

/** @typedef {import("./dom.js").Content} Content */
/** @typedef {(signal: AbortSignal) => Content[] | Promise<Content[]>} Load */

const REFRESH_MILLISECONDS = 3000;
const RETRY_MILLISECONDS = 1000;

/** Content counts as stale once its refresh has taken this long, because a stalled server sends no error. */
const SLOW_REFRESH_MILLISECONDS = 5000;

/** A place for content that has to be loaded. Loading new content cancels the previous load. */
export class Slot {
  #current = new AbortController();
  #parent;

  /** @param {AbortSignal} parent Aborted when the slot leaves the page. */
  constructor(parent, className = "stack") {
    this.#parent = parent;
    this.element = el("div", className);
  }

  /**
   * Shows the result of `load`, or its error. Resolves after the first attempt.
   * @param {Load} load
   */
  show(load) {
    this.#current.abort();
    this.#current = new AbortController();
    this.element.ariaBusy = "true";
    return this.#attempt(load, AbortSignal.any([this.#parent, this.#current.signal]));
  }

  /** @param {Load} load @param {AbortSignal} signal */
  async #attempt(load, signal) {
    if (signal.aborted) return;
    const attempt = new AbortController();
    try {
      const content = await load(AbortSignal.any([signal, attempt.signal]));
      if (!signal.aborted) this.#fill(content);
    } catch (error) {
      attempt.abort();
      if (signal.aborted) return;

      const failure = [problem(error), isOutage(error) ? note("The console keeps trying.") : asOf()];
      if (isOutage(error)) sleepUntilVisible(RETRY_MILLISECONDS).then(() => this.#attempt(load, signal));
      // Screen readers would announce the same error after each attempt.
      const isRepeated = !this.element.ariaBusy && this.element.firstChild?.isEqualNode(failure[0]);
      if (!isRepeated) this.#fill(failure);
    }
  }

  /** @param {Content[]} content */
  #fill(content) {
    refill(this.element, ...content);
    this.element.ariaBusy = null;
  }
}

/**
 * A slot that is loaded once.
 * @param {AbortSignal} signal @param {Load} load
 */
export function later(signal, load) {
  const slot = new Slot(signal);
  slot.show(load);
  return slot.element;
}

/**
 * Repeats `refresh` while the tab is visible. Returns a notice, which must be put beside the
 * refreshed content. While refreshes fail or stall, the notice stays in view, and the style sheet
 * greys out the notice's parent.
 * @param {AbortSignal} signal @param {() => Promise<unknown>} refresh
 * @param {{milliseconds?: number, firstMilliseconds?: number, onStale?: () => void}} options
 */
export function poll(signal, refresh, options = {}) {
  const { milliseconds = REFRESH_MILLISECONDS, firstMilliseconds = milliseconds, onStale } = options;
  const notice = el("p", { className: "stale", role: "alert" });
  let refreshed = new Date();

  /** @param {string} reason */
  function markStale(reason) {
    if (signal.aborted) return;
    setText(notice, `Not up to date since ${refreshed.toLocaleString()}. ${reason}`);
    onStale?.();
  }

  async function repeat() {
    if (signal.aborted) return;
    // The tab has been in the background, or the computer asleep.
    const isOverdue = Date.now() - refreshed.getTime() > milliseconds + SLOW_REFRESH_MILLISECONDS;
    if (isOverdue && !notice.textContent) markStale("Waiting for the server.");
    const markSlow = () => notice.textContent || markStale("The server does not answer.");
    const timer = setTimeout(markSlow, SLOW_REFRESH_MILLISECONDS);
    try {
      await refresh();
      refreshed = new Date();
      setText(notice, "");
    } catch (error) {
      markStale(/** @type {Error} */ (error).message);
    }
    clearTimeout(timer);
    sleepUntilVisible(milliseconds).then(repeat);
  }
  sleepUntilVisible(firstMilliseconds).then(repeat);
  return notice;
}

/** Dates content that has just been read, and is not refreshed by itself. */
export const asOf = () => el("p", "muted time", `As of ${new Date().toLocaleString()}`);

/** @param {number} milliseconds */
async function sleepUntilVisible(milliseconds) {
  await sleep(milliseconds);
  if (!document.hidden) return;
  await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
}
