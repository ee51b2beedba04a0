// The "Conflicts" view: the last failed compares and the hottest keys of this member. It is
// refreshed only on request, so that a conflict stays in place while the user reads it.

import { call, get } from "./api.js";
import { diffOf } from "./diff.js";
import { button, card, disclosure, el, later, note, row, Slot, table } from "./dom.js";
import { count, hexId, label, size, textLabel } from "./format.js";
import { keyLink, prefixForm, revisionLink } from "./route.js";

const SHOWN_HOT_KEYS = 10;

/** @param {import("./route.js").Visit} visit */
export function conflictsView({ prefix, signal }) {
  const [hot, conflicts] = [new Slot(signal), new Slot(signal)];
  function refresh() {
    hot.show((signal) => hotPanel(prefix, signal));
    conflicts.show((signal) => conflictsPanel(prefix, signal));
  }
  refresh();
  const controls = prefixForm("conflicts", prefix);
  controls.append(button("Refresh", refresh));
  return [
    controls,
    card("Last conflicts of this member", conflicts.element),
    card("Hot keys of this member in the last minute", hot.element),
  ];
}

/** @param {Bytes} prefix @param {AbortSignal} signal */
async function hotPanel(prefix, signal) {
  const hot = await call("Contention.HotKeys", { prefix: btoa(prefix), limit: SHOWN_HOT_KEYS }, signal);
  const rankings = [
    ranking("Most failed compares", "Failed", count, hot.by_failed_compares),
    ranking("Most writes", "Writes", count, hot.by_writes),
    ranking("Most bytes written", "Bytes", size, hot.by_bytes),
  ];
  return [el("div", "rankings", ...rankings)];
}

/** @param {string} title @param {string} column @param {(amount: Int64) => string} format @param {HotKey[]} entries */
function ranking(title, column, format, entries = []) {
  const rows = entries.map((entry) =>
    row([format(entry.amount), entry.is_truncated ? keyName(entry) : keyLink(atob(entry.key))]),
  );
  return el("div", {}, el("h3", {}, title), table(title, [column, "Key"], el("tbody", {}, ...rows)));
}

/** @param {HotKey | Conflict} entry */
const keyName = ({ key, is_truncated }) =>
  el("span", "mono", is_truncated ? `${label(atob(key).slice(0, 100))}…` : label(atob(key)));

/** @param {Bytes} prefix @param {AbortSignal} signal */
async function conflictsPanel(prefix, signal) {
  const report = await call("Contention.Conflicts", { prefix: btoa(prefix) }, signal);
  const rows = (report.conflicts ?? []).map((conflict) => {
    const { time, target, operator, expected, found, user = "", remote = "" } = conflict;
    const number = target === "lease" ? hexId : count;
    const what = expected ? `expected ${target} ${operator} ${number(expected)}` : `compared the ${target}`;
    const who = [`${time.slice(11, 23)} UTC`, textLabel(user), textLabel(remote)].filter(Boolean).join(" · ");
    const summary = [
      keyName(conflict),
      `: ${what}${found ? `, found ${number(found)}` : ""} · `,
      el("span", "muted", who),
    ];
    return disclosure(summary, () => later(signal, () => winnerPanel(conflict, prefix, signal)));
  });
  const totals = `${count(report.failed_compares)} failed and ${count(report.succeeded_compares)} succeeded`;
  return [note(`Compares since the member's start, on all keys: ${totals}.`), el("div", "rows", ...rows)];
}

/**
 * Shows the last change of the key before the compare.
 * @param {Conflict} conflict @param {Bytes} prefix @param {AbortSignal} signal
 */
async function winnerPanel(conflict, prefix, signal) {
  if (conflict.is_range) return [note("The compare was on a range that begins at this key, and found no keys.")];
  if (conflict.is_truncated) return [note("The key is too long to be kept, so its changes cannot be shown.")];
  const key = atob(conflict.key);
  const won = conflict.mod_revision === "0" ? await deletionBefore(conflict, signal) : conflict.mod_revision;
  if (won === "0") return [note("The key did not exist.")];
  const { oldest_revision } = await call("Console.Session", {}, signal);
  if (!won || Number(won) <= Number(oldest_revision)) {
    return [note("The history of the winning write has been compacted."), keyLink(key)];
  }
  const [before, after] = await Promise.all([get(key, Number(won) - 1, signal), get(key, Number(won), signal)]);
  return [
    note(`Revision ${count(won)} ${after ? "wrote" : "deleted"} the key first.`),
    await diffOf(before, after),
    el("div", "bar", keyLink(key), revisionLink("All changes of this revision", prefix, won)),
  ];
}

/**
 * The revision that deleted a key which the compare did not find, or "0".
 * @param {Conflict} conflict @param {AbortSignal} signal
 */
async function deletionBefore({ key, revision: compared }, signal) {
  for (let revision = "0"; revision; ) {
    const { versions = [], next = "" } = await call("Console.Versions", { key, revision }, signal);
    const last = versions.find((version) => Number(version.revision) <= Number(compared));
    if (last) return last.revision;
    revision = next;
  }
  return "0";
}
