// The address of a view, such as `#history?prefix=/app/&from=7`. It is in the URL's fragment, so
// keys never appear in a proxy's log.
//
// The part after the view's name is the place. Each entry of the browser's history records the user
// who has opened it, and shows its place only to that user.

import { escapeLine, folderOf, parseEscaped } from "./bytes.js";
import { el, field, form, keyInput } from "./dom.js";
import { label } from "./format.js";

/**
 * @typedef {{prefix?: Bytes, key?: Bytes, separator?: Bytes, from?: Int64 | number, to?: Int64 | number}} Place
 * @typedef {{text: string, inValues: boolean}} Search Not in the browser's history, because it may be a secret.
 * @typedef {Map<number | undefined, Search>} Searches The searches of one frame, by the ids that the entries hold.
 * @typedef {{owner?: string, hiddenHash?: string, searchId?: number}} EntryState
 * @typedef {(place: Place, search?: Search) => void} Remember
 * @typedef {{prefix: Bytes, search?: Search, session: Promise<Session>, remember: Remember}} VisitDetails
 * @typedef {Place & VisitDetails & import("./dialog.js").DialogOwner} Visit
 */

/** @returns {EntryState} */
const entryState = () => history.state ?? {};

/** @param {Searches} searches */
export function currentRoute(searches) {
  const [view, query] = location.hash.slice(1).split("?");
  const entries = [...new URLSearchParams(query)].map(([name, value]) => [name, parseEscaped(value)]);
  const search = isPlaceHidden() ? undefined : searches.get(entryState().searchId);
  return { view, place: /** @type {Place} */ (Object.fromEntries(entries)), search };
}

/**
 * Gives the current entry to `user` if it has no owner, as after following a link. Removes the place
 * of another owner. While the user is unknown, an owner's place is hidden.
 * @param {string | undefined} user
 */
export function showPlaceTo(user) {
  const { owner, hiddenHash: hash = location.hash, searchId } = entryState();
  if (!owner || owner === user) {
    if (user) history.replaceState({ owner: user, searchId }, "", hash);
  } else if (user === undefined) {
    history.replaceState({ owner, hiddenHash: hash, searchId }, "", withoutPlace(hash));
  } else {
    history.replaceState({ owner: user }, "", withoutPlace(hash));
  }
}

export const isPlaceHidden = () => entryState().hiddenHash !== undefined;

export const forgetPlace = () => history.replaceState(null, "", withoutPlace(location.hash));

/** @param {string} hash */
const withoutPlace = (hash) => hash.split("?")[0];

/**
 * Opens an address. Unlike a link, it also loads the current address again.
 * @param {string} hash
 */
export function navigate(hash) {
  if (hash === location.hash) dispatchEvent(new Event("hashchange"));
  else location.hash = hash;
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
 * @param {string} view @param {Searches} searches @param {AbortSignal} signal @returns {Remember}
 */
export function addressUpdater(view, searches, signal) {
  let ownHash = location.hash;
  return (place, search) => {
    if (signal.aborted || location.hash !== ownHash || isPlaceHidden()) return;

    const hash = address(view, place);
    const { owner, searchId: formerId } = entryState();
    const searchId = search && (formerId ?? Math.random());
    if (search) searches.set(searchId, search);
    const isSame = hash === (ownHash || "#keys") && searchId === formerId;
    if (!isSame) history.replaceState({ owner, searchId }, "", hash);
    ownHash = location.hash;
  };
}

/** @param {string} text @param {string} view @param {Place} place */
export const link = (text, view, place, className = "") => el("a", { className, href: address(view, place) }, text);

/** @param {Bytes} key */
export const keyLink = (key) => link(label(key), "keys", { prefix: folderOf(key), key }, "mono");

/**
 * Links to what one revision changed below a prefix.
 * @param {string} text @param {Bytes} prefix @param {Int64} revision
 */
export const revisionLink = (text, prefix, revision) =>
  link(text, "history", { prefix, from: Number(revision) - 1, to: revision });

/**
 * Opens `view` for another prefix.
 * @param {string} view @param {Bytes} prefix @param {() => Place} kept The rest of the new address.
 */
export function prefixForm(view, prefix, kept = () => ({})) {
  const input = keyInput(escapeLine(prefix), "all keys");
  const open = () => navigate(address(view, { prefix: parseEscaped(input.value), ...kept() }));
  return form("bar grow compact", open, field("Prefix", input), el("button", {}, "Open"));
}
