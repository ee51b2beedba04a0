// The dialogs that create, edit and delete keys. Each write is a transaction that first checks
// that the keys are still as the user last saw them.

import { call, hasCode, NOT_FOUND } from "./api.js";
import { decode, encode, escapeLine, escapeText, isPrintable, parseEscaped, prefixRange } from "./bytes.js";
import { ask, Objection } from "./dialog.js";
import { diffOf } from "./diff.js";
import { button, el, field, fill, keyInput, note } from "./dom.js";
import { label, plural } from "./format.js";
import { fieldTree, indentJson, valueViewer, whyNotEditable } from "./value.js";
import { KeyWriter, transact } from "./writer.js";

/** @typedef {import("./keys.js").KeysVisit} KeysVisit */

const LEASE_ENDED =
  "Not saved: the key's lease has ended. Without a lease, the key stays until somebody deletes it. " +
  "If it is a lock, it blocks other clients until then.";

/** @param {Bytes} prefix @param {KeysVisit} visit */
export async function createKey(prefix, visit) {
  const [name, input] = [keyInput(escapeLine(prefix)), valueInput("")];
  let key = prefix;
  let writer = new KeyWriter(key, undefined);
  const isSaved = await ask(visit, "New key", "Create", [field("Key", name), input.element], async () => {
    if (key !== parseEscaped(name.value)) {
      key = parseEscaped(name.value);
      writer = new KeyWriter(key, undefined);
    }
    const { isDone } = await writer.put({ value: btoa(input.read()) });
    if (!isDone) throw new Error("This key already exists.");
  });
  if (isSaved) await visit.onChange(key);
}

/**
 * A value that an edit could break is saved unchanged.
 * @param {KeyValue} version The version to start from. If the key has been deleted, it gets this
 *   version's lease, so that the restored key cannot outlive the lease's owner.
 * @param {KeyValue | undefined} seen The current version.
 * @param {KeysVisit} visit
 */
export async function editKey(version, seen, visit) {
  const [key, value] = [atob(version.key), atob(version.value ?? "")];
  const isEditable = !whyNotEditable(value);
  const input = isEditable ? valueInput(value) : { element: await valueViewer(value), read: () => value };
  const [writer, conflict] = [new KeyWriter(key, seen), el("div", "stack")];
  let { lease } = seen ?? version;
  let confirmed = value;

  const leaseEnded = () =>
    new Objection(LEASE_ENDED, "Save without a lease", () => {
      writer.expected = undefined;
      lease = undefined;
    });

  async function save() {
    const edited = input.read();
    const lostFormat = edited !== confirmed && (await formatLostBy(value, edited));
    if (lostFormat) {
      throw new Objection(`Not saved: the value is no longer ${lostFormat}.`, "Save anyway", () => {
        confirmed = edited;
      });
    }

    const { isDone, current } = await writer.put({ value: btoa(edited), lease }).catch((error) => {
      throw hasCode(error, NOT_FOUND) ? leaseEnded() : error;
    });
    if (isDone) return;
    fill(conflict);
    if (!current && lease && (await hasEnded(lease))) throw leaseEnded();

    fill(conflict, el("h3", {}, "The other change"), await diffOf(writer.expected, current));
    const [verb, action] = current ? ["changed", "Overwrite"] : ["deleted", "Create it again"];
    throw new Objection(`Not saved: somebody has ${verb} this key.`, action, () => {
      writer.expected = current;
      if (current) lease = current.lease;
    });
  }
  const title = `${isEditable ? "Edit" : "Put back"} ${label(key)}`;
  if (await ask(visit, title, "Save", [input.element, conflict], save)) await visit.onChange(key);
}

/** Names the format that `value` has and `edited` lacks, if any. @param {Bytes} value @param {Bytes} edited */
async function formatLostBy(value, edited) {
  if (indentJson(decode(value))) return indentJson(decode(edited)) ? undefined : "a JSON object or array";
  return (await fieldTree(value)) && !(await fieldTree(edited)) ? "valid as a protobuf message" : undefined;
}

/** @param {Int64} ID */
const hasEnded = async (ID) => Number((await call("Lease.LeaseTimeToLive", { ID })).TTL) < 0;

/** @param {KeyValue} seen @param {KeysVisit} visit */
export async function deleteKey(seen, visit) {
  const key = atob(seen.key);
  await ask(visit, `Delete ${label(key)}?`, "Delete", [undoNote()], async () => {
    if (await new KeyWriter(key, seen).delete()) return;
    throw new Error("Not deleted: somebody has changed this key. Cancel to see the change.");
  });
  await visit.onChange(key);
}

/** @param {Bytes} prefix @param {KeysVisit} visit */
export async function deletePrefix(prefix, visit) {
  const { header, usage = {} } = await call("Space.Usage", { prefix: btoa(prefix) }, visit.signal);
  const range = prefixRange(prefix);
  const warning = [note(`This deletes ${plural(usage.keys, "key")}.`), undoNote()];
  await ask(visit, `Delete all keys below ${label(prefix)}?`, "Delete", warning, async () => {
    const compare = [{ ...range, target: "MOD", result: "LESS", mod_revision: `${BigInt(header.revision) + 1n}` }];
    if ((await transact({ compare, success: [{ request_delete_range: range }] })).succeeded) return;
    throw new Error("Not deleted: somebody has written to this prefix meanwhile. Cancel, and look again.");
  });
  await visit.onChange(prefix, true);
}

const undoNote = () => note("Until the next compaction, you can restore a deleted key, unless it has a lease.");

/**
 * A text area would corrupt invalid UTF-8 and carriage returns, so those are escaped.
 * @param {Bytes} value
 */
function valueInput(value) {
  const area = el("textarea", { className: "mono", rows: 12, spellcheck: false, autocapitalize: "off" });
  const escapes = el("input", { type: "checkbox" });
  const show = (/** @type {Bytes} */ bytes) => {
    escapes.checked ||= !isPrintable(bytes);
    area.value = escapes.checked ? escapeText(bytes) : decode(bytes);
  };
  show(value);
  escapes.onchange = () => show(escapes.checked ? encode(area.value) : parseEscaped(area.value));
  const option = el("label", "check", escapes, "Read \\xNN as a byte, and \\\\ as a backslash");
  const indent = () => Object.assign(area, { value: indentJson(area.value) ?? area.value });
  const options = el("div", "bar", option, indentJson(decode(value)) && button("Indent", indent));
  return {
    element: el("div", "stack", field("Value", area), options),
    read: () => (escapes.checked ? parseEscaped(area.value) : encode(area.value)),
  };
}
