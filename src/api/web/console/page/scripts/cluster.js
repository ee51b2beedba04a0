// The "Cluster" view: health, load, members, alarms, slow requests and snapshots. It needs no quorum.

import { call, stream } from "./api.js";
import { toArray } from "./bytes.js";
import { Charts } from "./charts.js";
import { badge, button, card, el, facts, fill, note, row, statusLine, table } from "./dom.js";
import { count, duration, fullness, hexId, size, textLabel } from "./format.js";
import { poll } from "./loading.js";

/** @typedef {Responses["Console.Health"]} Health @typedef {Responses["Maintenance.Status"]} Status */

/** Snapshot data moves into a blob after this many bytes. The browser keeps large blobs on disk. */
const BLOB_BYTES = 8 << 20;

/** @param {import("./route.js").Visit} visit */
export async function clusterView({ signal, ...visit }) {
  const session = await visit.session;
  const [overview, members, slowCalls] = [el("div", "large"), el("tbody"), el("tbody")];
  const charts = new Charts();
  /** @type {Member[]} */
  let lastSeen = [];
  async function refresh() {
    const [health, status, capacity, slow] = await Promise.all([
      call("Console.Health", {}, signal),
      call("Maintenance.Status", {}, signal),
      call("Space.Capacity", {}, signal),
      session.is_unrestricted && call("Console.SlowCalls", {}, signal),
    ]);
    fill(overview, overviewOf(health, status, capacity));
    charts.add(health, capacity);
    fill(members, ...memberRows(health, status));
    fill(slowCalls, ...slowCallRows(slow ?? {}));
    lastSeen = byName(health).map(({ member }) => member);
  }
  function onStale() {
    fill(overview, facts({ Health: badge("Unknown", "warn") }));
    fill(members, ...lastSeen.map(unknownMemberRow));
  }
  await refresh();
  const progress = statusLine("A copy of all data, in etcd's format.");
  const download = button("Download snapshot", () =>
    downloadSnapshot(progress, signal).catch((error) => {
      progress.textContent = `The download has failed, and no file was saved. ${error.message}`;
      progress.className = "problem";
    }),
  );
  const slowColumns = ["Time (UTC)", "Method", "Duration", "Client", "Result", "Steps"];
  const forRoot = [
    card("Slow requests of this member", table("Slow requests", slowColumns, slowCalls)),
    card("Snapshot", el("div", "bar", download, progress)),
  ];
  return [
    poll(signal, refresh, { onStale }),
    card("Overview", overview),
    card("Load of this member", charts.element),
    card(
      "Members",
      table("Members", ["Name", "Role", "State", "Entries behind", "Runs", "ID", "Client URLs"], members),
    ),
    ...(session.is_unrestricted ? forRoot : [note("Slow requests and snapshots need the root role.")]),
  ];
}

/** @param {Health} health @param {Status} status @param {Responses["Space.Capacity"]} capacity */
function overviewOf(health, status, capacity) {
  const { members, alarms = [] } = health;
  const nameOf = (/** @type {Int64} */ id = "0") =>
    textLabel(members.find(({ member }) => member.ID === id)?.member.name ?? hexId(id));
  const voters = members.filter(({ member }) => !member.isLearner);
  const trouble =
    (2 * voters.filter((voter) => voter.is_reachable).length <= voters.length && badge("No quorum", "bad")) ||
    (!status.leader && badge("No leader", "bad")) ||
    (alarms.length > 0 && badge("Alarm", "bad")) ||
    (members.some((member) => member.is_damaged) && badge("Damaged", "bad")) ||
    (members.some((member) => !member.is_reachable) && badge("Degraded", "warn"));
  return facts({
    Health: trouble || badge("Healthy", "good"),
    Leader: status.leader ? nameOf(status.leader) : "none",
    Alarms: alarms.map(({ alarm, memberID }) => `${alarm} on ${nameOf(memberID)}`).join(", ") || "none",
    Revision: count(status.header.revision),
    Term: count(status.raftTerm),
    Store: fullness(capacity),
    "Database files": size(status.dbSize),
    Archive: archiveState(health, status),
    stele: health.stele_version,
    "etcd API": status.version,
  });
}

/** Only the leader knows the archive's age. @param {Health} health @param {Status} status */
function archiveState({ has_archive, archive_age_seconds = "0" }, status) {
  if (!has_archive) return "off";
  if (status.leader !== status.header.member_id) return "on; the leader's console shows its age";
  const text = `${duration(archive_age_seconds)} behind`;
  return Number(archive_age_seconds) < 60 ? text : badge(text, "bad");
}

/** @param {Health} health @param {Status} status */
function memberRows(health, { leader, header }) {
  const newest = Math.max(...health.members.map(({ applied_index = 0 }) => Number(applied_index)));
  return byName(health).map(({ member, is_reachable, applied_index, runs_etcd, is_damaged }) =>
    row([
      `${memberLabel(member)}${member.ID === header.member_id ? " (this member)" : ""}`,
      member.ID === leader ? el("strong", {}, "leader") : (member.isLearner && "learner") || "follower",
      (is_damaged && badge("damaged", "bad")) ||
        (is_reachable ? badge("reachable", "good") : badge("unreachable", "bad")),
      applied_index ? count(newest - Number(applied_index)) : "unknown",
      (runs_etcd && "etcd") || (is_reachable ? "stele" : "unknown"),
      ...identityCells(member),
    ]),
  );
}

/** @param {Member} member */
const unknownMemberRow = (member) =>
  row([memberLabel(member), "unknown", badge("unknown", "warn"), "unknown", "unknown", ...identityCells(member)]);

/** @param {Health} health */
const byName = ({ members }) => members.toSorted((a, b) => (a.member.name ?? "").localeCompare(b.member.name ?? ""));

/** @param {Member} member */
const memberLabel = (member) => textLabel(member.name ?? "not started");

/** @param {Member} member */
const identityCells = (member) => [
  el("span", "mono", hexId(member.ID)),
  el("span", "mono", member.clientURLs?.map(textLabel).join(" ")),
];

/** @param {Responses["Console.SlowCalls"]} response */
function slowCallRows({ calls = [] }) {
  return calls.map(({ time, method, microseconds = 0, remote = "", code, steps }) => {
    const duration = `${count(Math.round(Number(microseconds) / 1000))} ms`;
    const when = time.slice(0, 19).replace("T", " ");
    return row([when, method.split(".").at(-1), duration, textLabel(remote), code, steps]);
  });
}

/** @param {HTMLElement} progress @param {AbortSignal} signal */
async function downloadSnapshot(progress, signal) {
  const chunks = [];
  let [file, bytes] = [new Blob(), 0];
  progress.className = "muted";
  progress.textContent = "Receiving. Leaving this view stops the download.";
  for await (const { blob = "" } of stream("Maintenance.Snapshot", {}, signal)) {
    const chunk = toArray(atob(blob));
    chunks.push(chunk);
    bytes += chunk.length;
    if (bytes - file.size < BLOB_BYTES) continue;
    file = new Blob([file, ...chunks.splice(0)]);
    progress.textContent = `${size(bytes)} so far. Leaving this view stops the download.`;
  }
  const href = URL.createObjectURL(new Blob([file, ...chunks]));
  signal.addEventListener("abort", () => URL.revokeObjectURL(href));
  el("a", { href, download: `snapshot-${new Date().toISOString().slice(0, 10)}.db` }).click();
  progress.textContent = `Received ${size(bytes)}.`;
}
