// What the frame shows around every view: the member, its revision, the limit, the alarms and a lost
// quorum. If the member does not answer, the whole view is marked as stale. The same poll notices
// when the store or the user is no longer the one that the view has read.

import { call } from "./api.js";
import { el, problem, setText } from "./dom.js";
import { count, fullness, hexId, size, textLabel } from "./format.js";
import { poll } from "./loading.js";

const NO_LEADER = "No quorum: this member knows no leader, so reads and writes wait or fail. Cluster shows why.";

/**
 * Returns the elements, and keeps them current.
 * @param {AbortSignal} signal @param {(session: Session) => void} onSession @param {() => void} onStoreReplaced
 */
export function watchMember(signal, onSession, onStoreReplaced) {
  const [storeLine, quorumLine, damageLine, alarmLine] = [el("p"), problem(""), problem(""), problem("")];
  const [memberName, revisionText] = [el("strong"), el("span", "muted")];
  quorumLine.classList.add("pinned");
  /** @type {Map<Int64, string>} By member id. Behind a load balancer, several members may answer. */
  const names = new Map();

  /** @type {{id?: Int64, revisions: Map<Int64, number>}} The highest revision that each member has reported. */
  let cluster = { revisions: new Map() };

  /** Reads the status. After a wipe or a restore, the revisions on the page name other changes. */
  async function checkStore() {
    // Replies can overtake each other, so only what was known before the call counts.
    const [known, before] = [cluster, new Map(cluster.revisions)];
    const status = await call("Maintenance.Status", {}, signal);
    if (known !== cluster) return status;

    const { cluster_id, member_id } = status.header;
    const revision = Number(status.header.revision);
    cluster.id ??= cluster_id;
    if (cluster_id !== cluster.id || revision < (before.get(member_id) ?? 0)) {
      cluster = { id: cluster_id, revisions: new Map() };
      onStoreReplaced();
    }
    cluster.revisions.set(member_id, Math.max(revision, cluster.revisions.get(member_id) ?? 0));
    return status;
  }

  async function refresh() {
    const [capacity, status] = await Promise.all([
      call("Space.Capacity", {}, signal),
      checkStore(),
      call("Console.Session", {}, signal).then(onSession),
    ]);
    setText(quorumLine, status.leader ? "" : NO_LEADER);
    setText(damageLine, status.errors?.find((line) => line.startsWith("stele: this member is damaged")) ?? "");
    const { disk_free_bytes, alarms = [] } = capacity;
    const disk = disk_free_bytes ? `; disk: ${size(disk_free_bytes)} free` : "";
    setText(storeLine, `Store: ${fullness(capacity)}${disk}`);
    setText(alarmLine, alarms.map(({ alarm, memberID }) => `Alarm: ${alarm} on member ${hexId(memberID)}.`).join(" "));
    setText(revisionText, `revision ${count(status.header.revision)}`);
    memberName.title = await nameOf(status.header.member_id);
    setText(memberName, memberName.title);
  }

  /**
   * Asks only for a name that is not known yet, because the call probes every peer.
   * @param {Int64} id
   */
  async function nameOf(id) {
    if (!names.get(id)) {
      const { members } = await call("Console.Health", {}, signal);
      for (const { member } of members) names.set(member.ID, textLabel(member.name ?? ""));
    }
    return names.get(id) || hexId(id);
  }

  function onStale() {
    for (const element of [storeLine, revisionText, quorumLine]) setText(element, "");
  }

  const notice = poll(signal, refresh, { firstMilliseconds: 0, onStale });
  const summary = el("div", "member", memberName, revisionText);
  return { summary, warnings: [notice, quorumLine, damageLine, alarmLine], storeLine, checkStore };
}
