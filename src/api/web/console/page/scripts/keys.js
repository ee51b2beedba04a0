// The "Keys" view: the tree or the search results, next to a panel for the selected key or prefix.

import { call, hasCode, networkFailure, PERMISSION_DENIED } from "./api.js";
import { escapeLine, parseEscaped } from "./bytes.js";
import { button, el, facts, field, fill, form, keyInput, note } from "./dom.js";
import { count, label, plural, rate, size } from "./format.js";
import { asOf, poll, Slot } from "./loading.js";
import { explainDenial, Permissions } from "./permissions.js";
import { link, prefixForm } from "./route.js";
import { Tree } from "./tree.js";

/** @typedef {import("./route.js").Visit & {onChange: (key: Bytes, isPrefix?: boolean) => unknown}} KeysVisit */

/** @param {import("./route.js").Visit} visit */
export async function keysView(visit) {
  const { prefix, signal } = visit;
  const [list, detail] = [new Slot(signal, "card"), new Slot(signal, "card detail")];
  const [text, inValues] = [keyInput(visit.search?.text, "in keys"), el("input", { type: "checkbox" })];
  const separatorInput = keyInput(escapeLine(visit.separator ?? "/"));
  /** @type {Tree | undefined} */
  let tree;
  let { key: selectedKey, search } = visit;

  /** Empty for the slash, which the address leaves out. */
  function separator() {
    return separatorInput.value === "/" ? "" : parseEscaped(separatorInput.value);
  }

  function remember() {
    visit.remember({ prefix, key: selectedKey, separator: separator() }, search);
  }

  /** @param {Bytes} key */
  async function select(key, isPrefix = false) {
    selectedKey = isPrefix ? "" : key;
    remember();
    await detail.show((signal) => detailPanel(key, isPrefix, { ...visit, onChange }, signal));
    // On a phone the panel is below the tree.
    if (!isPrefix) detail.element.firstElementChild?.scrollIntoView({ block: "nearest" });
  }

  /** @param {Bytes} key @param {boolean} [isPrefix] */
  function onChange(key, isPrefix) {
    return Promise.all([select(key, isPrefix), tree ? tree.refresh() : showList()]);
  }

  /** @param {Bytes} [key] */
  function showList(key) {
    tree = undefined;
    return list.show((signal) =>
      listPanel(key, signal).catch((error) => explainDenial(error, "keys", visit.session, signal)),
    );
  }

  /** @param {Bytes | undefined} key @param {AbortSignal} signal */
  async function listPanel(key, signal) {
    if (search) {
      const query = { prefix, text: parseEscaped(search.text), inValues: search.inValues };
      const { searchPanel } = await import("./search.js").catch(networkFailure);
      return searchPanel(query, select, signal);
    }
    tree = new Tree(prefix, separator() || "/", select, signal);
    return treePanel(tree, key);
  }

  function find() {
    search = text.value ? { text: text.value, inValues: inValues.checked } : undefined;
    remember();
    return showList();
  }
  separatorInput.onchange = find;
  text.type = "search";
  text.oninput = () => text.value || find();
  inValues.checked = search?.inValues ?? false;
  const controls = [field("Search", text), el("label", "check", inValues, "Values too"), el("button", {}, "Find")];

  // Load the tree before returning the view. Drawing an empty view first would delay the tree.
  await showList(visit.key);
  signal.throwIfAborted();
  select(visit.key || prefix, !visit.key);
  const place = prefixForm("keys", prefix, () => ({ separator: separator() }));
  place.append(el("div", {}, field("Separator", separatorInput)));
  return [
    el("div", "split keys", place, form("bar compact", find, ...controls)),
    el("div", "split keys", list.element, detail.element),
  ];
}

/** @param {Tree} tree @param {Bytes | undefined} key */
async function treePanel(tree, key) {
  await tree.start(key);
  const deleted = el("input", { type: "checkbox" });
  deleted.onchange = () => {
    tree.showsDeleted = deleted.checked;
    tree.refresh();
  };
  const bySize = button("Size", () => {
    tree.isLargestFirst = !tree.isLargestFirst;
    bySize.ariaPressed = String(tree.isLargestFirst);
    return tree.refresh();
  });
  Object.assign(bySize, { ariaPressed: "false", title: "Sort each page by size" });
  const columns = [el("span", "count", "Value"), el("span", "growth", "Growth"), el("span", "share", bySize)];
  const head = el("div", "tree-head", el("label", "check", deleted, "Show deleted"), ...columns);
  return [poll(tree.signal, () => tree.refresh()), el("div", "tree", head, tree.element, note("No keys."))];
}

/** @param {Bytes} key @param {boolean} isPrefix @param {KeysVisit} visit @param {AbortSignal} signal */
async function detailPanel(key, isPrefix, visit, signal) {
  try {
    if (isPrefix) return await prefixPanel(key, visit, signal);
    const { keyPanel } = await import("./key.js").catch(networkFailure);
    return await keyPanel(key, visit, signal);
  } catch (error) {
    if (!hasCode(error, PERMISSION_DENIED)) throw error;
    return [note(isPrefix ? "Open a prefix that you may read." : "You may not read this key."), asOf()];
  }
}

/** @param {Bytes} prefix @param {KeysVisit} visit @param {AbortSignal} signal */
async function prefixPanel(prefix, visit, signal) {
  const figures = el("div", "large");
  async function refresh() {
    const [{ usage = {}, growth }, { quotas }, { rates }] = await Promise.all([
      call("Space.Usage", { prefix: btoa(prefix) }, signal),
      call("Space.QuotaList", {}, signal),
      call("Space.WriteRateList", {}, signal),
    ]);
    const quota = quotas?.find((each) => atob(each.quota.prefix ?? "") === prefix)?.quota;
    const writeRate = rates?.find((each) => atob(each.prefix ?? "") === prefix);
    const values = {
      Keys: count(usage.keys),
      Size: size(usage.bytes),
      Growth: growth ? rate(growth) || "none" : "measuring",
      History: `${size(usage.history_bytes)} in ${plural(usage.history_versions, "version")}`,
      "Key quota": quota?.max_keys && count(quota.max_keys),
      "Size quota": quota?.max_bytes && size(quota.max_bytes),
      "Write rate limit": writeRate && `${size(writeRate.bytes_per_second)}/s per member`,
    };
    fill(figures, facts(values));
  }
  const [permissions] = await Promise.all([Permissions.load(visit.session, signal), refresh()]);
  const editor = () => import("./editor.js").catch(networkFailure);
  const create = async () => (await editor()).createKey(prefix, visit);
  const remove = async () => (await editor()).deletePrefix(prefix, visit);
  const actions = [
    permissions.mayChangeSome(prefix) && button("New key", create, "primary"),
    link("Compare revisions", "history", { prefix }, "button"),
    link("Watch", "live", { prefix }, "button"),
    permissions.mayChangeAll(prefix) && prefix !== "" && button("Delete all", remove),
  ];
  const title = prefix ? el("h2", "mono", label(prefix)) : el("h2", {}, "All keys");
  return [title, poll(signal, refresh), figures, el("div", "bar", ...actions)];
}
