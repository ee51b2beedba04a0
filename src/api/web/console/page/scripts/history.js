// The "History" view: lists the changes of a prefix, compares two revisions, and can undo the changes.

import { call, connection, get } from "./api.js";
import { prefixRange } from "./bytes.js";
import { changeList } from "./changes.js";
import { diffOf } from "./diff.js";
import {
  ask,
  badge,
  button,
  card,
  disclosure,
  el,
  field,
  later,
  moreButton,
  note,
  Slot,
  sleep,
  statusLine,
} from "./dom.js";
import { count, label, plural } from "./format.js";
import { keyLink, prefixForm } from "./route.js";

/** @typedef {{prefix: Bytes, from: number, to: number}} Comparison */

/** The differences are loaded once a slider has not moved for this long. */
const REST_MILLISECONDS = 80;

/** The dialog of a restore counts the keys of this many pages, which takes a few seconds. */
const MAX_COUNTED_PAGES = 100;

/** @param {import("./route.js").Visit} visit */
export async function historyView({ prefix, signal, ...visit }) {
  const session = await visit.session;
  const results = new Slot(signal, "card");
  const changes = await changeList(prefix, session.revision, (revision) => compare(revision - 1, revision), signal);
  const to = revisionSlider("To revision", session, (revision) => compare(Math.min(from.get(), revision), revision));
  const from = revisionSlider("From revision", session, (revision) => compare(revision, Math.max(to.get(), revision)));

  /** @param {number} first @param {number} last */
  function compare(first, last) {
    from.set(first);
    to.set(last);
    changes.mark(first === last - 1 ? last : 0);
    results.show(async (signal) => {
      await sleep(REST_MILLISECONDS);
      signal.throwIfAborted();
      const comparison = { prefix, from: from.get(), to: to.get() };
      visit.remember(comparison);
      return differencesPanel(comparison, signal);
    });
  }

  const last = Number(visit.to ?? (visit.from ? undefined : changes.newest) ?? session.revision);
  compare(Number(visit.from ?? last - 1), last);
  const kept = `Revisions ${count(session.oldest_revision)} to ${count(session.revision)} are kept`;
  const comparison = el("div", "stack", results.element, card(kept, from.element, to.element));
  return [prefixForm("history", prefix), el("div", "split history", card("Changes", ...changes.content), comparison)];
}

/**
 * A slider, plus a field for typing the exact revision. Both are limited to readable revisions.
 * @param {string} name @param {Session} session @param {(revision: number) => void} onMove
 */
function revisionSlider(name, { oldest_revision: min, revision: max }, onMove) {
  const slider = el("input", { type: "range", min, max, ariaLabel: name, oninput: () => onMove(slider.valueAsNumber) });
  const exact = el("input", { type: "number", min, max, onchange: () => onMove(Number(exact.value)) });
  return {
    element: el("div", "bar slider", field(name, exact), slider),
    get: () => slider.valueAsNumber,
    set(/** @type {number} */ revision) {
      slider.value = String(revision);
      exact.value = slider.value;
    },
  };
}

/** @param {Comparison} comparison */
const requestFor = ({ prefix, from, to }) => ({ ...prefixRange(prefix), from_revision: from, to_revision: to });

/** @param {Comparison} comparison @param {AbortSignal} signal */
async function differencesPanel(comparison, signal) {
  const [request, list, title, status] = [requestFor(comparison), el("div", "rows"), el("h2", "grow"), statusLine()];
  async function append() {
    for (const shown = list.children.length; request.key && list.children.length === shown; ) {
      const { differences = [], next = "" } = await call("Console.Differences", request, signal);
      list.append(...differences.map((difference) => differenceRow(difference, comparison, signal)));
      request.key = next;
    }
    title.textContent = `${request.key && "At least "}${plural(list.children.length, "difference")}`;
    return request.key !== "";
  }
  const more = moreButton(list, await append(), append);
  const undo = button(undoTitle(comparison), () => restore(comparison, status, signal));
  // A single difference is what the user came to see.
  if (list.children.length === 1) list.firstElementChild?.setAttribute("open", "");
  return [el("div", "bar", title, connection.isWritable && list.hasChildNodes() && undo), status, list, more];
}

/** Names the revisions whose changes are undone. `from` is not one of them. @param {Comparison} comparison */
const undoTitle = ({ from, to }) =>
  to === from + 1 ? `Undo revision ${count(to)}` : `Undo revisions ${count(from + 1)} to ${count(to)}`;

/** @param {Difference} difference @param {Comparison} comparison @param {AbortSignal} signal */
function differenceRow({ key: encoded, is_created, is_deleted }, { from, to }, signal) {
  const key = atob(encoded);
  const kind = (is_created && badge("created", "good")) || (is_deleted && badge("deleted", "bad"));
  const load = async () => [await diffOf(await get(key, from, signal), await get(key, to, signal)), keyLink(key)];
  return disclosure([kind ?? badge("changed", "warn"), el("span", "mono", label(key))], () => later(signal, load));
}

/**
 * Says how many keys a restore changes and deletes.
 * @param {Comparison} comparison @param {AbortSignal} signal
 */
async function extentOf(comparison, signal) {
  const request = requestFor(comparison);
  let [all, created] = [0, 0];
  for (let pages = 0; request.key && pages < MAX_COUNTED_PAGES; pages++) {
    const { differences = [], next = "" } = await call("Console.Differences", request, signal);
    all += differences.length;
    created += differences.filter((difference) => difference.is_created).length;
    request.key = next;
  }
  const bound = request.key && "at least ";
  return `This puts back ${bound}${plural(all - created, "key")} and deletes ${bound}${plural(created, "key")}`;
}

/** @param {Comparison} comparison @param {HTMLElement} status @param {AbortSignal} signal */
async function restore(comparison, status, signal) {
  const [scope, from, to] = [label(comparison.prefix) || "all keys", count(comparison.from), count(comparison.to)];
  status.textContent = "Counting the keys ...";
  const extent = await extentOf(comparison, signal).finally(() => status.replaceChildren());
  const warning = [
    el("p", {}, `${extent} created between revisions ${from} and ${to}.`),
    note("A key is skipped if it has changed again, or has or had a lease. Leaving this view stops the restore."),
  ];
  if (!(await ask(`${undoTitle(comparison)} for ${scope}?`, "Undo", warning))) return;
  const differences = requestFor(comparison);
  let totals = [0, 0, 0, 0];
  const report = (/** @type {string} */ state) => {
    const names = ["put back", "deleted", "skipped (leased)", "skipped (changed again)"];
    const counts = names.flatMap((name, index) => (totals[index] || !index ? `${count(totals[index])} ${name}` : []));
    status.textContent = `${state}: ${counts.join(", ")}.`;
  };
  try {
    while (differences.key) {
      report("Restoring");
      const page = await call("Console.Restore", { differences }, signal);
      const done = [page.put, page.deleted, page.leased, page.changed_meanwhile];
      totals = totals.map((total, index) => total + Number(done[index] ?? 0));
      differences.key = page.next ?? "";
    }
  } finally {
    report(differences.key ? "Stopped after at least" : "Restored");
  }
}
