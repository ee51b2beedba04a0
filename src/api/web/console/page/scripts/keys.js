// The "Keys" view: the tree or the search results, next to a panel for the selected key or prefix.

import { call, connection, hasCode, PERMISSION_DENIED } from "./api.js";
import { parseEscaped } from "./bytes.js";
import { button, el, facts, field, fill, form, keyInput, note, poll, problem, Slot } from "./dom.js";
import { count, label, plural, rate, size } from "./format.js";
import { link, prefixForm } from "./route.js";
import { Tree } from "./tree.js";

/** @param {import("./route.js").Visit} visit */
export async function keysView(visit) {
  const { prefix, signal } = visit;
  const [list, detail] = [new Slot(signal, "card"), new Slot(signal, "card detail")];
  /** @type {Tree | undefined} */
  let tree;

  /** @param {Bytes} key */
  async function select(key, isPrefix = false) {
    visit.remember({ prefix, key: isPrefix ? "" : key });
    if (isPrefix) return detail.show((signal) => prefixPanel(key, showChange, signal));
    await detail.show(async (signal) => (await import("./key.js")).keyPanel(key, showChange, { ...visit, signal }));
    // On a phone the panel is below the tree.
    detail.element.firstElementChild?.scrollIntoView({ block: "nearest" });
  }

  /** @type {(key: Bytes, isPrefix?: boolean) => Promise<unknown>} */
  const showChange = (key, isPrefix) => Promise.all([select(key, isPrefix), tree?.refresh()]);

  const [text, inValues] = [keyInput("", "in keys"), el("input", { type: "checkbox" })];
  const separator = keyInput("/");
  separator.onchange = () => showList();
  /** @param {Bytes} [key] */
  function showList(key) {
    return list.show(async (signal) => {
      tree = text.value ? undefined : new Tree(prefix, parseEscaped(separator.value) || "/", select, signal);
      if (tree) return treePanel(tree, key, visit.session);
      const query = { prefix, text: parseEscaped(text.value), inValues: inValues.checked };
      return (await import("./search.js")).searchPanel(query, select, signal);
    });
  }
  text.type = "search";
  text.oninput = () => text.value || showList();
  const search = [field("Search", text), el("label", "check", inValues, "Values too"), el("button", {}, "Find")];

  // Load the tree before returning the view. Drawing an empty view first would delay the tree.
  await showList(visit.key);
  signal.throwIfAborted();
  select(visit.key || prefix, !visit.key);
  const place = prefixForm("keys", prefix);
  place.append(el("div", {}, field("Separator", separator)));
  return [
    el("div", "split keys", place, form("bar compact", showList, ...search)),
    el("div", "split keys", list.element, detail.element),
  ];
}

/** @param {Tree} tree @param {Bytes | undefined} key @param {Promise<Session>} session */
async function treePanel(tree, key, session) {
  try {
    await tree.start(key);
  } catch (error) {
    const { user } = await session;
    if (!user || !hasCode(error, PERMISSION_DENIED)) throw error;
    const permissions = await (await import("./users.js")).permissionsOf(user, tree.signal);
    return [problem("You may not read all keys with this prefix."), el("h2", {}, "Your permissions"), permissions];
  }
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

/**
 * @param {Bytes} prefix @param {(key: Bytes, isPrefix?: boolean) => unknown} onChange
 * @param {AbortSignal} signal
 */
async function prefixPanel(prefix, onChange, signal) {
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
  await refresh();
  const create = async () => (await import("./editor.js")).createKey(prefix, onChange);
  const remove = async () => (await import("./editor.js")).deletePrefix(prefix, () => onChange(prefix, true));
  const actions = [
    connection.isWritable && button("New key", create, "primary"),
    link("Compare revisions", "history", { prefix }, "button"),
    link("Watch", "live", { prefix }, "button"),
    connection.isWritable && prefix !== "" && button("Delete all", remove),
  ];
  const title = prefix ? el("h2", "mono", label(prefix)) : el("h2", {}, "All keys");
  return [title, poll(signal, refresh), figures, el("div", "bar", ...actions)];
}
