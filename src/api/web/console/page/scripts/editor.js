// The dialogs that create, edit and delete keys. Each write is a transaction that first checks
// that the keys are still as the user last saw them.

import { call, get } from "./api.js";
import { decode, encode, escapeLine, escapeText, isPrintable, parseEscaped, prefixRange } from "./bytes.js";
import { diffOf } from "./diff.js";
import { ask, button, el, field, fill, keyInput, note } from "./dom.js";
import { label, plural } from "./format.js";
import { indentJson, valueViewer, whyNotEditable } from "./value.js";

/** @typedef {(key: Bytes) => unknown} OnChange */

/** @param {Bytes} prefix @param {OnChange} onChange */
export async function createKey(prefix, onChange) {
  const [name, input] = [keyInput(escapeLine(prefix)), valueInput("")];
  const key = () => parseEscaped(name.value);
  const isSaved = await ask("New key", "Create", [field("Key", name), input.element], async () => {
    const request_put = { key: btoa(key()), value: btoa(input.read()) };
    if (!(await writeIfUnchanged(key(), undefined, { request_put }))) throw new Error("This key already exists.");
  });
  if (isSaved) await onChange(key());
}

/**
 * A value that an edit could break is saved unchanged.
 * @param {KeyValue} version The version to start from. If the key has been deleted, it gets this
 *   version's lease, so that the restored key cannot outlive the lease's owner.
 * @param {KeyValue | undefined} seen The current version.
 * @param {OnChange} onChange
 */
export async function editKey(version, seen, onChange) {
  const [key, value] = [atob(version.key), atob(version.value ?? "")];
  const isEditable = !(await whyNotEditable(value));
  const input = isEditable ? valueInput(value) : { element: await valueViewer(value), read: () => value };
  const title = `${isEditable ? "Edit" : "Put back"} ${label(key)}`;
  const conflict = el("div", "stack");
  let [expected, confirmed] = [seen, value];
  const isSaved = await ask(title, "Save", [input.element, conflict], async () => {
    const edited = input.read();
    if (edited !== confirmed && indentJson(decode(value)) && !indentJson(decode(edited))) {
      confirmed = edited;
      throw new Error("Not saved: the value is no longer a JSON object or array. Save again to keep it as it is.");
    }
    const request_put = { key: btoa(key), value: btoa(edited), lease: (expected ?? version).lease };
    if (await writeIfUnchanged(key, expected, { request_put })) return;
    expected = await get(key, 0);
    fill(conflict, el("h3", {}, "The other change"), await diffOf(seen, expected));
    throw new Error(`Not saved: somebody has ${expected ? "changed" : "deleted"} this key. Save again to overwrite.`);
  });
  if (isSaved || expected !== seen) await onChange(key);
}

/** @param {KeyValue} seen @param {OnChange} onChange */
export async function deleteKey(seen, onChange) {
  const key = atob(seen.key);
  await ask(`Delete ${label(key)}?`, "Delete", [undoNote()], async () => {
    if (await writeIfUnchanged(key, seen, { request_delete_range: { key: seen.key } })) return;
    throw new Error("Not deleted: somebody has changed this key. Cancel to see the change.");
  });
  await onChange(key);
}

/** @param {Bytes} prefix @param {() => unknown} onDeleted */
export async function deletePrefix(prefix, onDeleted) {
  const { header, usage = {} } = await call("Space.Usage", { prefix: btoa(prefix) });
  const range = prefixRange(prefix);
  const warning = [note(`This deletes ${plural(usage.keys, "key")}.`), undoNote()];
  await ask(`Delete all keys below ${label(prefix)}?`, "Delete", warning, async () => {
    const compare = [{ ...range, target: "MOD", result: "LESS", mod_revision: `${BigInt(header.revision) + 1n}` }];
    if ((await call("KV.Txn", { compare, success: [{ request_delete_range: range }] })).succeeded) return;
    throw new Error("Not deleted: somebody has written to this prefix meanwhile. Cancel, and look again.");
  });
  await onDeleted();
}

const undoNote = () => note("Until the next compaction, you can restore a deleted key, unless it has a lease.");

/** @param {Bytes} key @param {KeyValue | undefined} seen @param {object} operation */
async function writeIfUnchanged(key, seen, operation) {
  const compare = [{ key: btoa(key), target: "MOD", mod_revision: seen?.mod_revision ?? "0" }];
  return (await call("KV.Txn", { compare, success: [operation] })).succeeded;
}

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
