// What the frame shows around every view: the member, its revision, the limit, the alarms and a lost
// quorum. If the member does not answer, the whole view is marked as stale.

import { call } from "./api.js";
import { el, problem, setText } from "./dom.js";
import { count, fullness, hexId, size, textLabel } from "./format.js";
import { poll } from "./loading.js";

const NO_LEADER = "No quorum: this member knows no leader, so reads and writes wait or fail. Cluster shows why.";

/**
 * Returns the elements, and keeps them current.
 * @param {AbortSignal} signal
 */
export function watchMember(signal) {
  const [storeLine, quorumLine, damageLine, alarmLine] = [el("p"), problem(""), problem(""), problem("")];
  const [memberName, revisionText] = [el("strong"), el("span", "muted")];
  quorumLine.classList.add("pinned");
  /** @type {Map<Int64, string>} By member id. Behind a load balancer, several members may answer. */
  const names = new Map();

  async function refresh() {
    const [capacity, status] = await Promise.all([
      call("Space.Capacity", {}, signal),
      call("Maintenance.Status", {}, signal),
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
  return { summary, warnings: [notice, quorumLine, damageLine, alarmLine], storeLine };
}
