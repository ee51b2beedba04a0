// The "Leases" view: locks and elections with their queues, and leases with their remaining time.
// It is refreshed only on request, because listing many leases is slow.

import { call, hasCode, PERMISSION_DENIED } from "./api.js";
import { prefixRange } from "./bytes.js";
import { badge, button, card, el, moreButton, note, row, table } from "./dom.js";
import { count, duration, hexId, label, plural } from "./format.js";
import { asOf, Slot } from "./loading.js";
import { keyLink, link } from "./route.js";

/** Only this many contenders of a queue are listed. The rest are just counted. */
const SHOWN_CONTENDERS = 10;

/** A queue with more keys than this is not listed, because sorting it would read all of them. */
const MAX_SORTED_KEYS = 5000;

/** @param {import("./route.js").Visit} visit */
export function leasesView({ signal }) {
  const [locks, leases] = [new Slot(signal), new Slot(signal)];
  function refresh() {
    locks.show(locksPanel);
    leases.show((signal) => leasesPanel(signal).catch(explainDeniedList));
  }
  refresh();
  return [
    el("div", "bar end", button("Refresh", refresh)),
    card("Locks and elections", locks.element),
    card("Leases", leases.element),
  ];
}

/** @param {AbortSignal} signal */
async function locksPanel(signal) {
  const { names = [], is_incomplete } = await call("Console.Locks", {}, signal);
  const queues = await Promise.all(names.map((name) => queueRows(atob(name), signal)));
  return [
    asOf(),
    table(
      "Locks and elections",
      ["Name", "Position", "Lease", "Lease ends in", "Since revision", "Value"],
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
  if (Number(keys) > MAX_SORTED_KEYS) return [row([title, `${count(keys)} keys, too many to sort`, "", "", "", ""])];
  const request = { ...prefixRange(prefix), sort_target: "CREATE", sort_order: "ASCEND", limit: SHOWN_CONTENDERS };
  const { kvs = [], count: total } = await call("KV.Range", request, signal);
  // Only the holder's lease is looked up, because each takes a call.
  const holderTime = kvs[0]?.lease ? await remainingTime(kvs[0].lease, signal) : "";
  return kvs.map((kv, position) =>
    row([
      position === 0 && title,
      position === 0 ? badge("holder", "good") : badge(`waiting, ${position} of ${count(Number(total) - 1)}`),
      el("span", "mono", hexId(kv.lease)),
      position === 0 && holderTime,
      count(kv.create_revision),
      el("span", "mono", label(atob(kv.value ?? ""))),
    ]),
  );
}

/** @param {Int64} ID @param {AbortSignal} signal */
async function remainingTime(ID, signal) {
  const { TTL = 0 } = await call("Lease.LeaseTimeToLive", { ID }, signal);
  return Number(TTL) < 0 ? "expired" : duration(TTL);
}

/** @param {unknown} error */
function explainDeniedList(error) {
  if (!hasCode(error, PERMISSION_DENIED)) throw error;
  return [note("To list the leases, you need read access to all keys that have a lease."), asOf()];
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
  return [asOf(), list, total, moreButton(list, await append(), append)];
}
