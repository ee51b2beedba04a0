// Undoes the differences between two revisions, and reports what was done and what was skipped.

import { call } from "./api.js";
import { prefixRange } from "./bytes.js";
import { ask } from "./dialog.js";
import { badge, el, fill, note } from "./dom.js";
import { count, label, plural } from "./format.js";
import { keyLink } from "./route.js";

/** @typedef {{prefix: Bytes, from: number, to: number}} Comparison */

/** The dialog counts the keys of this many pages, which takes a few seconds. */
const MAX_COUNTED_PAGES = 100;

/** Further skipped keys are only counted. */
const NAMED_KEYS = 100;

/** @param {Comparison} comparison */
export const requestFor = ({ prefix, from, to }) => ({ ...prefixRange(prefix), from_revision: from, to_revision: to });

/** Names the revisions whose changes are undone. `from` is not one of them. @param {Comparison} comparison */
export const undoTitle = ({ from, to }) =>
  to === from + 1 ? `Undo revision ${count(to)}` : `Undo revisions ${count(from + 1)} to ${count(to)}`;

/**
 * @param {Comparison} comparison
 * @param {{status: HTMLElement, skipped: HTMLElement, onUndone: () => unknown}} output
 * @param {import("./dialog.js").DialogOwner} owner
 */
export async function undo(comparison, { status, skipped, onUndone }, owner) {
  const [scope, from, to] = [label(comparison.prefix), count(comparison.from), count(comparison.to)];
  fill(skipped);
  status.textContent = "Counting the keys ...";
  const extent = await extentOf(comparison, owner.signal).finally(() => status.replaceChildren());
  const warning = [
    el("p", {}, `${extent} created between revisions ${from} and ${to}.`),
    scope !== "" && el("p", {}, `Keys outside ${scope} stay as they are, even if the same transaction changed them.`),
    note("A key is skipped if it has changed again, or has or had a lease. Leaving this view stops the restore."),
  ];
  if (!(await ask(owner, `${undoTitle(comparison)} for ${scope || "all keys"}?`, "Undo", warning))) return;

  const differences = requestFor(comparison);
  let totals = [0, 0, 0, 0, 0];
  const report = (/** @type {string} */ state) => {
    const names = ["put back", "deleted", "already restored", "skipped (leased)", "skipped (changed again)"];
    const counts = names.flatMap((name, index) => (totals[index] || !index ? `${count(totals[index])} ${name}` : []));
    status.textContent = `${state}: ${counts.join(", ")}.`;
  };
  try {
    while (differences.key) {
      report("Restoring");
      const page = await call("Console.Restore", { differences }, owner.signal);
      const done = [page.put, page.deleted, page.already_restored, page.leased, page.changed_meanwhile];
      totals = totals.map((total, index) => total + Number(done[index] ?? 0));
      skipped.append(...(page.skipped ?? []).slice(0, NAMED_KEYS - skipped.children.length).map(skippedRow));
      differences.key = page.next ?? "";
    }
  } finally {
    report(differences.key ? "Stopped after at least" : "Restored");
    const unnamed = totals[3] + totals[4] - skipped.children.length;
    if (unnamed > 0) skipped.append(note(`${plural(unnamed, "skipped key")} not listed.`));
    onUndone();
  }
}

/** @param {SkippedKey} skipped */
const skippedRow = ({ key, is_leased }) =>
  el("span", {}, badge(is_leased ? "leased" : "changed again", "warn"), " ", keyLink(atob(key)));

/**
 * Says how many keys an undo changes and deletes.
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
