// The "History" view: lists the changes of a prefix, compares two revisions, and can undo the changes.

import { call, get } from "./api.js";
import { changeList } from "./changes.js";
import { diffOf } from "./diff.js";
import { badge, button, disclosure, el, field, moreButton, note, problem, sleep, statusLine } from "./dom.js";
import { count, label, plural } from "./format.js";
import { asOf, later, Slot } from "./loading.js";
import { explainDenial, Permissions } from "./permissions.js";
import { keyLink, prefixForm } from "./route.js";
import { requestFor, undo, undoTitle } from "./undo.js";

/** @typedef {import("./undo.js").Comparison} Comparison @typedef {import("./route.js").Visit} Visit */

/** The differences are loaded once a slider has not moved for this long. */
const REST_MILLISECONDS = 80;

/** @param {Visit} visit */
export async function historyView(visit) {
  const content = await historyPanels(visit).catch(async (error) =>
    el("div", "card", ...(await explainDenial(error, "history", visit.session, visit.signal))),
  );
  return [prefixForm("history", visit.prefix), content];
}

/** @param {Visit} visit */
async function historyPanels(visit) {
  const { prefix, signal } = visit;
  const [list, results, kept] = [new Slot(signal, "card"), new Slot(signal, "card"), el("h2")];
  const to = revisionSlider("To revision", (revision) => compare(Math.min(from.get(), revision), revision));
  const from = revisionSlider("From revision", (revision) => compare(revision, Math.max(to.get(), revision)));

  /** @param {Session} session @param {AbortSignal} signal */
  async function loadChanges(session, signal) {
    const loaded = await changeList(prefix, session.revision, (revision) => compare(revision - 1, revision), signal);
    kept.textContent = `Revisions ${count(session.oldest_revision)} to ${count(session.revision)} are kept`;
    from.limit(session);
    to.limit(session);
    return loaded;
  }

  function changesPanel() {
    return [el("div", "bar", el("h2", {}, "Changes"), asOf(), button("Refresh", refresh)), ...changes.content];
  }

  /** @returns {Promise<void>} */
  function refresh() {
    return list.show(async (signal) => {
      changes = await loadChanges(await call("Console.Session", {}, signal), signal);
      markSelected();
      return changesPanel();
    });
  }

  function markSelected() {
    changes.mark(from.get() === to.get() - 1 ? to.get() : 0);
  }

  /** @param {number} first @param {number} last */
  function compare(first, last) {
    from.set(first);
    to.set(last);
    markSelected();
    results.show(async (signal) => {
      await sleep(REST_MILLISECONDS);
      const obstacle = whyNotComparable(first, last, await call("Console.Session", {}, signal));
      if (obstacle) return [problem(obstacle)];
      const comparison = { prefix, from: first, to: last };
      visit.remember(comparison);
      return differencesPanel(comparison, { ...visit, signal }, refresh);
    });
  }

  const session = await visit.session;
  let changes = await loadChanges(session, signal);
  list.show(changesPanel);

  const last = Number(visit.to ?? (visit.from ? session.revision : changes.newest));
  const first = Number(visit.from ?? Math.max(1, last - 1));
  const hasNothingToShow = !visit.from && !visit.to && !changes.newest;
  const obstacle = whyNotComparable(first, last, session);
  if (obstacle) {
    from.set(Number(session.revision));
    to.set(Number(session.revision));
    results.show(() => [hasNothingToShow ? note("No change is selected.") : problem(obstacle)]);
  } else {
    compare(first, last);
  }
  const sliders = el("section", "card", kept, from.element, to.element);
  return el("div", "split history", list.element, el("div", "stack", results.element, sliders));
}

/** @param {number} first @param {number} last @param {Session} session */
const whyNotComparable = (first, last, session) => whyNotReadable(last, session) ?? whyNotReadable(first, session);

/** @param {number} revision @param {Session} session */
function whyNotReadable(revision, { oldest_revision: oldest, revision: newest }) {
  if (!Number.isInteger(revision) || revision < 1) return "A revision must be a number from 1 on.";
  if (revision > Number(newest)) {
    return `Revision ${count(revision)} does not exist yet. The newest revision is ${count(newest)}.`;
  }
  if (revision < Number(oldest)) {
    return `Revision ${count(revision)} has been compacted. The oldest kept revision is ${count(oldest)}.`;
  }
  return undefined;
}

/**
 * A slider, plus a field for typing the exact revision. The slider is limited to readable revisions.
 * @param {string} name @param {(revision: number) => void} onMove
 */
function revisionSlider(name, onMove) {
  const slider = el("input", { type: "range", ariaLabel: name, oninput: () => onMove(slider.valueAsNumber) });
  const exact = el("input", { type: "number", onchange: () => onMove(Number(exact.value)) });
  return {
    element: el("div", "bar slider", field(name, exact), slider),
    get: () => slider.valueAsNumber,
    set(/** @type {number} */ revision) {
      for (const input of [slider, exact]) input.value = String(revision);
    },
    limit(/** @type {Session} */ { oldest_revision: min, revision: max }) {
      for (const input of [slider, exact]) Object.assign(input, { max, min });
    },
  };
}

/** @param {Comparison} comparison @param {Visit} visit @param {() => unknown} onUndone */
async function differencesPanel(comparison, visit, onUndone) {
  const { signal } = visit;
  const [request, list, title] = [requestFor(comparison), el("div", "rows"), el("h2", "grow")];
  const permissions = await Permissions.load(visit.session, signal);
  let mayUndo = true;
  async function append() {
    for (const shown = list.children.length; request.key && list.children.length === shown; ) {
      const { differences = [], next = "" } = await call("Console.Differences", request, signal);
      list.append(...differences.map((difference) => differenceRow(difference, comparison, signal)));
      mayUndo &&= differences.every(({ key }) => permissions.mayChange(atob(key)));
      request.key = next;
    }
    const scope = comparison.prefix && ` below ${label(comparison.prefix)}`;
    title.textContent = `${request.key && "At least "}${plural(list.children.length, "difference")}${scope}`;
    return request.key !== "";
  }
  const more = moreButton(list, await append(), append);
  const [status, skipped] = [statusLine(), el("div", "lines")];
  const undoButton = button(undoTitle(comparison), () => undo(comparison, { status, skipped, onUndone }, visit));
  // A single difference is what the user came to see.
  if (list.children.length === 1) list.firstElementChild?.setAttribute("open", "");
  return [el("div", "bar", title, mayUndo && list.hasChildNodes() && undoButton), status, skipped, list, more];
}

/** @param {Difference} difference @param {Comparison} comparison @param {AbortSignal} signal */
function differenceRow({ key: encoded, is_created, is_deleted }, { from, to }, signal) {
  const key = atob(encoded);
  const kind = (is_created && badge("created", "good")) || (is_deleted && badge("deleted", "bad"));
  const load = async () => [await diffOf(await get(key, from, signal), await get(key, to, signal)), keyLink(key)];
  return disclosure([kind ?? badge("changed", "warn"), el("span", "mono", label(key))], () => later(signal, load));
}
