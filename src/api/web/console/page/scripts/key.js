// The panel of one key: its value and its past versions. It follows the changes of the key.

import { call, connection, get } from "./api.js";
import { decode, escapeLine, folderOf } from "./bytes.js";
import { diffOf } from "./diff.js";
import { badge, button, disclosure, el, facts, moreButton, note, refill, setText } from "./dom.js";
import { createKey, deleteKey, editKey } from "./editor.js";
import { count, hexId, label, size } from "./format.js";
import { later, poll } from "./loading.js";
import { Permissions } from "./permissions.js";
import { textBlock, valueViewer, whyNotEditable } from "./value.js";

/** @param {Bytes} key @param {import("./keys.js").KeysVisit} visit @param {AbortSignal} signal */
export async function keyPanel(key, visit, signal) {
  const [state, versions, outdated] = [el("div", "stack"), el("div", "stack"), note()];
  const loading = Permissions.load(visit.session, signal);
  let [current, firstPage, permissions] = await Promise.all([get(key, 0, signal), versionsPage("0"), loading]);
  const mayChange = permissions.mayChange(key);

  // The buttons outlive a change of the key, so that they keep the focus.
  const edit = button("Edit", () => current && editKey(current, current, visit), "primary");
  const remove = button("Delete", () => current && deleteKey(current, visit));
  const [obstacleNote, actions] = [note(), el("div", "bar", edit, remove)];

  /** Keeps the format and the scroll position that the user has chosen. @param {KeyValue | undefined} kv */
  async function showState(kv) {
    const value = atob(kv?.value ?? "");
    const format = state.querySelector("[aria-pressed=true]")?.textContent;
    const viewer = await valueViewer(value, format);
    const top = state.querySelector("pre")?.scrollTop;
    refill(state, ...(kv ? [factsOf(kv), viewer] : [note("This key does not exist.")]));
    if (top) state.querySelector("pre")?.scrollTo({ top });
    const obstacle = whyNotEditable(value);
    setText(obstacleNote, obstacle ?? "");
    edit.hidden = Boolean(obstacle);
    actions.hidden = !kv;
    current = kv;
  }

  /** @param {Int64} revision */
  function versionsPage(revision) {
    return call("Console.Versions", { key: btoa(key), revision }, signal);
  }

  /** @param {Responses["Console.Versions"]} page */
  function showVersions(page) {
    firstPage = page;
    const list = el("div", "rows");
    function append() {
      for (const { revision, is_deletion } of page.versions ?? []) {
        const summary = [is_deletion ? badge("deleted", "bad") : badge("put"), `Revision ${count(revision)}`];
        list.append(disclosure(summary, () => later(signal, () => versionPanel(revision))));
      }
      return Boolean(page.next);
    }
    const more = moreButton(list, append(), async () => {
      page = await versionsPage(page.next ?? "");
      return append();
    });
    refill(versions, ...(list.hasChildNodes() ? [el("h3", {}, "Versions"), outdated, list, more] : []));
  }

  /** @param {Int64} revision */
  async function versionPanel(revision) {
    // If this version was written before the last compaction, read it at the compacted revision.
    // Older revisions cannot be read.
    const oldest = Number((await call("Console.Session", {}, signal)).oldest_revision);
    const hasPredecessor = Number(revision) > oldest;
    const kv = await get(key, Math.max(Number(revision), oldest), signal);
    if (!hasPredecessor && kv?.mod_revision !== revision) return [note("This version has been compacted.")];
    const value = atob(kv?.value ?? "");
    const mayRevert = kv && mayChange && revision !== current?.mod_revision;
    const actions = [
      mayRevert && button("Use this value", () => editKey(kv, current, visit)),
      hasPredecessor && permissions.changesLink(visit.prefix, revision),
    ];
    const before = hasPredecessor ? await get(key, Number(revision) - 1, signal) : undefined;
    return [before && (await diffOf(before, kv)), kv && (await valueViewer(value)), el("div", "bar", ...actions)];
  }

  async function refresh() {
    const { kvs = [] } = await call("KV.Range", { key: btoa(key), keys_only: true }, signal);
    if (kvs[0]?.mod_revision !== current?.mod_revision) await showState(await get(key, 0, signal));

    // A missing key may have been put and deleted meanwhile, which only its versions show.
    const listed = firstPage.versions?.[0].revision;
    if (current && current.mod_revision === listed) return;
    const page = await versionsPage("0");
    const hasChanged = page.versions?.[0].revision !== listed;
    const isBeingRead = versions.querySelector("[open]") !== null;
    setText(outdated, hasChanged && isBeingRead ? "Newer versions appear when you close the open ones." : "");
    if (hasChanged && !isBeingRead) showVersions(page);
  }

  await showState(current);
  showVersions(firstPage);
  // A new key begins beside this one. With another separator than the slash, it begins at the prefix.
  const folder = folderOf(key).startsWith(visit.prefix) ? folderOf(key) : visit.prefix;
  const create = permissions.mayChangeSome(folder) && button("New key", () => createKey(folder, visit));
  return [
    el("div", "bar", el("h2", "mono grow", label(key)), create),
    poll(signal, refresh),
    label(key) !== escapeLine(key) && disclosure(["Whole key"], () => textBlock(decode(key))),
    state,
    ...(mayChange ? [obstacleNote, actions] : [connection.isWritable && note("You may not change this key.")]),
    versions,
  ];
}

/** @param {KeyValue} kv */
function factsOf(kv) {
  return facts({
    "Value size": size(atob(kv.value ?? "").length),
    Version: count(kv.version),
    Created: `revision ${count(kv.create_revision)}`,
    Modified: `revision ${count(kv.mod_revision)}`,
    Lease: kv.lease && hexId(kv.lease),
  });
}
