// Shows the results of a search. The server does a limited amount of work per call, so this asks
// again until it has enough matches or the user leaves.

import { call } from "./api.js";
import { prefixRange } from "./bytes.js";
import { button, el, moreButton, statusLine } from "./dom.js";
import { count, label, plural } from "./format.js";
import { asOf, later } from "./loading.js";

/** The search pauses after this many matches. */
const MATCHES = 100;

/**
 * @param {{prefix: Bytes, text: Bytes, inValues: boolean}} query
 * @param {(key: Bytes) => unknown} onSelect @param {AbortSignal} signal
 */
export async function searchPanel({ prefix, text, inValues }, onSelect, signal) {
  const request = { ...prefixRange(prefix), text: btoa(text), in_values: inValues };
  const [list, status] = [el("ul", "matches"), statusLine()];
  let searched = 0;

  async function appendPage() {
    const page = await call("Console.Search", request, signal);
    for (const key of (page.keys ?? []).map(atob)) {
      const open = button(label(key), () => onSelect(key), "mono");
      list.append(el("li", {}, open));
    }
    request.key = page.next ?? "";
    searched += Number(page.searched_keys ?? 0);
    const scope = request.key ? "the first " : "";
    status.textContent = `Found ${count(list.children.length)} in ${scope}${plural(searched, "key")}.`;
  }

  async function append(enough = list.children.length + MATCHES) {
    status.ariaBusy = "true";
    try {
      while (request.key && list.children.length < enough) await appendPage();
    } finally {
      status.ariaBusy = null;
    }
    return request.key !== "";
  }

  await appendPage();
  const rest = later(signal, async () => [moreButton(list, await append(MATCHES), append)]);
  return [el("div", "bar", status, asOf()), list, rest];
}
