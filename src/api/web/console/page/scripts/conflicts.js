// The "Conflicts" view: the last failed compares and the hottest keys of this member. It is
// refreshed only on request, so that a conflict stays in place while the user reads it.

import { call, get } from "./api.js";
import { diffOf } from "./diff.js";
import { button, card, disclosure, el, note, row, table } from "./dom.js";
import { count, hexId, label, size, textLabel } from "./format.js";
import { asOf, later, Slot } from "./loading.js";
import { Permissions } from "./permissions.js";
import { keyLink, prefixForm } from "./route.js";

const SHOWN_HOT_KEYS = 10;

/** @param {import("./route.js").Visit} visit */
export function conflictsView(visit) {
  const { prefix, signal } = visit;
  const [hot, conflicts] = [new Slot(signal), new Slot(signal)];
  function refresh() {
    hot.show((signal) => hotPanel(prefix, signal));
    conflicts.show((signal) => conflictsPanel({ ...visit, signal }));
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
  return [asOf(), el("div", "rankings", ...rankings)];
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

/** @param {import("./route.js").Visit} visit */
async function conflictsPanel(visit) {
  const { prefix, signal } = visit;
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
    return disclosure(summary, () => later(signal, () => lastChangePanel(conflict, visit)));
  });
  const totals = `${count(report.failed_compares)} failed and ${count(report.succeeded_compares)} succeeded`;
  return [asOf(), note(`Compares since the member's start, on all keys: ${totals}.`), el("div", "rows", ...rows)];
}

/**
 * Shows the last change of the key before the compare. Nothing tells whether the two were in a race.
 * @param {Conflict} conflict @param {import("./route.js").Visit} visit
 */
async function lastChangePanel(conflict, { prefix, session, signal }) {
  if (conflict.is_range) return [note("The compare was on a range that begins at this key, and found no keys.")];
  if (conflict.is_truncated) return [note("The key is too long to be kept, so its changes cannot be shown.")];
  const key = atob(conflict.key);
  const last = conflict.mod_revision === "0" ? await deletionBefore(conflict, signal) : conflict.mod_revision;
  if (last === "0") return [note("The key did not exist.")];
  const { oldest_revision } = await call("Console.Session", {}, signal);
  if (!last || Number(last) <= Number(oldest_revision)) {
    return [note("The key's last change before this compare has been compacted."), keyLink(key)];
  }
  const [before, after, permissions] = await Promise.all([
    get(key, Number(last) - 1, signal),
    get(key, Number(last), signal),
    Permissions.load(session, signal),
  ]);
  return [
    note(`Before this compare, the key was ${after ? "last written" : "deleted"} in revision ${count(last)}.`),
    await diffOf(before, after),
    el("div", "bar", keyLink(key), permissions.changesLink(prefix, last)),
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
