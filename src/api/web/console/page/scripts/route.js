// The address of a view, such as `#history?prefix=/app/&from=7`. It is in the URL's fragment, so
// keys never appear in a proxy's log.

import { escapeLine, folderOf, parseEscaped } from "./bytes.js";
import { el, field, form, keyInput } from "./dom.js";
import { label } from "./format.js";

/** @typedef {{prefix?: Bytes, key?: Bytes, from?: Int64 | number, to?: Int64 | number}} Place */
/** @typedef {(place: Place) => void} Remember */
/** @typedef {Place & {prefix: Bytes, session: Promise<Session>, signal: AbortSignal, remember: Remember}} Visit */

export function currentRoute() {
  const [view, query] = location.hash.slice(1).split("?");
  const entries = [...new URLSearchParams(query)].map(([name, value]) => [name, parseEscaped(value)]);
  return { view, place: /** @type {Place} */ (Object.fromEntries(entries)) };
}

/** @param {string} view @param {Place} place */
export function address(view, place) {
  const given = Object.entries(place).filter(([, value]) => value);
  const query = new URLSearchParams(given.map(([name, value]) => [name, escapeLine(String(value))]));
  return `#${view}${given.length ? "?" : ""}${String(query).replaceAll("%2F", "/")}`;
}

/**
 * Returns a function that updates the current address without loading the view again. It does nothing
 * once the user has opened another address, which happens some time before the visit's signal is aborted.
 * @param {string} view @returns {Remember}
 */
export function addressUpdater(view) {
  let ownHash = location.hash;
  return (place) => {
    if (location.hash !== ownHash) return;

    const hash = address(view, place);
    if (hash !== (ownHash || "#keys")) history.replaceState(null, "", hash);
    ownHash = location.hash;
  };
}

/** @param {string} text @param {string} view @param {Place} place */
export const link = (text, view, place, className = "") => el("a", { className, href: address(view, place) }, text);

/** @param {Bytes} key */
export const keyLink = (key) => link(label(key), "keys", { prefix: folderOf(key), key }, "mono");

/**
 * Links to everything that one revision changed.
 * @param {string} text @param {Bytes} prefix @param {Int64} revision
 */
export const revisionLink = (text, prefix, revision) =>
  link(text, "history", { prefix, from: Number(revision) - 1, to: revision });

/**
 * Opens `view` for another prefix.
 * @param {string} view @param {Bytes} prefix
 */
export function prefixForm(view, prefix) {
  const input = keyInput(escapeLine(prefix), "all keys");
  const open = () => {
    const { from, to } = currentRoute().place;
    location.hash = address(view, { prefix: parseEscaped(input.value), from, to });
  };
  return form("bar grow compact", open, field("Prefix", input), el("button", {}, "Open"));
}
