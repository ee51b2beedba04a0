// The "Leases" view: locks and elections with their queues, and leases with their remaining time.
// It is refreshed only on request, because listing many leases is slow.

import { call } from "./api.js";
import { prefixRange } from "./bytes.js";
import { badge, button, card, el, moreButton, note, row, Slot, table } from "./dom.js";
import { count, duration, hexId, label, plural } from "./format.js";
import { keyLink, link } from "./route.js";

/** Only this many contenders of a queue are listed. The rest are just counted. */
const SHOWN_CONTENDERS = 10;

/** A queue with more keys than this is not listed, because sorting it would read all of them. */
const MAX_SORTED_KEYS = 5000;

/** @param {import("./route.js").Visit} visit */
export function leasesView({ signal }) {
  const [locks, leases, time] = [new Slot(signal), new Slot(signal), note()];
  function refresh() {
    time.textContent = `As of ${new Date().toLocaleTimeString()}`;
    locks.show(locksPanel);
    leases.show(leasesPanel);
  }
  refresh();
  return [
    el("div", "bar end", time, button("Refresh", refresh)),
    card("Locks and elections", locks.element),
    card("Leases", leases.element),
  ];
}

/** @param {AbortSignal} signal */
async function locksPanel(signal) {
  const { names = [], is_incomplete } = await call("Console.Locks", {}, signal);
  const queues = await Promise.all(names.map((name) => queueRows(atob(name), signal)));
  return [
    table(
      "Locks and elections",
      ["Name", "Position", "Lease", "Since revision", "Value"],
      el("tbody", {}, ...queues.flat()),
    ),
    is_incomplete && note("The search stopped at its limit, so there may be more."),
  ];
}

/**
 * The oldest key holds the lock, or leads the election.
 * @param {Bytes} name @param {AbortSignal} signal
 */
async function queueRows(name, signal) {
  const prefix = `${name}/`;
  const title = link(label(name || prefix), "keys", { prefix }, "mono");
  const { count: keys } = await call("KV.Range", { ...prefixRange(prefix), count_only: true }, signal);
  if (Number(keys) > MAX_SORTED_KEYS) return [row([title, `${count(keys)} keys, too many to sort`, "", "", ""])];
  const request = { ...prefixRange(prefix), sort_target: "CREATE", sort_order: "ASCEND", limit: SHOWN_CONTENDERS };
  const { kvs = [], count: total } = await call("KV.Range", request, signal);
  return kvs.map((kv, position) =>
    row([
      position === 0 && title,
      position === 0 ? badge("holder", "good") : badge(`waiting, ${position} of ${count(Number(total) - 1)}`),
      el("span", "mono", hexId(kv.lease)),
      count(kv.create_revision),
      el("span", "mono", label(atob(kv.value ?? ""))),
    ]),
  );
}

/** @param {AbortSignal} signal */
async function leasesPanel(signal) {
  const [body, total] = [el("tbody"), note()];
  let start = "0";
  async function append() {
    const page = await call("Console.Leases", { start }, signal);
    for (const { ID, TTL = 0, grantedTTL = 0, keys = [] } of page.leases ?? []) {
      const gauge = el("progress", { max: Number(grantedTTL), value: Number(TTL), ariaHidden: "true" });
      const remaining = Number(TTL) < 0 ? "expired" : el("span", {}, gauge, duration(TTL));
      const links = el("div", "lines", ...keys.map(atob).map(keyLink));
      body.append(row([el("span", "mono", hexId(ID)), remaining, duration(grantedTTL), links]));
    }
    total.textContent = plural(page.total, "lease");
    start = page.next ?? "";
    return start !== "";
  }
  const list = table("Leases", ["ID", "Remaining", "Granted", "First keys"], body);
  return [list, total, moreButton(list, await append(), append)];
}
