// The list of the last revisions that changed a prefix.

import { call } from "./api.js";
import { prefixRange } from "./bytes.js";
import { badge, button, el, moreButton, note } from "./dom.js";
import { count, label, plural } from "./format.js";

/** One step searches at most this many pages, so that a quiet prefix does not read all history. */
const MAX_PAGES = 10;

/**
 * Returns the list's content, the newest revision in it, and a function that marks a revision.
 * @param {Bytes} prefix @param {Int64} last @param {(revision: number) => void} onSelect @param {AbortSignal} signal
 */
export async function changeList(prefix, last, onSelect, signal) {
  const [list, extent] = [el("ul", "matches changes"), note()];
  const request = { ...prefixRange(prefix), revision: last };
  /** @type {Map<number, HTMLElement>} */
  const buttons = new Map();
  async function append() {
    for (
      let [shown, pages] = [buttons.size, 0];
      request.revision && buttons.size === shown && pages < MAX_PAGES;
      pages++
    ) {
      const { revisions = [], next = "" } = await call("Console.Changes", request, signal);
      for (const changes of revisions) {
        const row = changeRow(changes, onSelect);
        buttons.set(Number(changes.revision), row);
        list.append(el("li", {}, row));
      }
      request.revision = next;
    }
    const searched = request.revision ? `after revision ${count(request.revision)}` : "in the kept history";
    extent.textContent = `${plural(buttons.size, "change")} ${searched}.`;
    return request.revision !== "";
  }
  const more = moreButton(list, await append(), append);
  const mark = (/** @type {number} */ selected) => {
    for (const [revision, row] of buttons) row.ariaCurrent = revision === selected ? "true" : null;
  };
  return { content: [list, extent, more], newest: buttons.keys().next().value, mark };
}

/** @param {RevisionChanges} changes @param {(revision: number) => void} onSelect */
function changeRow({ revision, put, deleted, first_key }, onSelect) {
  const others = Number(put ?? 0) + Number(deleted ?? 0) - 1;
  const row = button("", () => onSelect(Number(revision)));
  row.append(
    el("strong", {}, count(revision)),
    ...(put ? [badge(`${count(put)} put`)] : []),
    ...(deleted ? [badge(`${count(deleted)} deleted`, "bad")] : []),
    el("span", "mono", label(atob(first_key)), others > 0 && el("span", "muted", ` and ${count(others)} more`)),
  );
  return row;
}
