// Shows the results of a search. The server does a limited amount of work per call, so this asks
// again until it has enough matches or the user leaves.

import { call } from "./api.js";
import { prefixRange } from "./bytes.js";
import { button, el, later, moreButton, statusLine } from "./dom.js";
import { count, label, plural } from "./format.js";

/** The search pauses after this many matches. */
const MATCHES = 100;

/**
 * @param {{prefix: Bytes, text: Bytes, inValues: boolean}} query
 * @param {(key: Bytes) => unknown} onSelect @param {AbortSignal} signal
 */
export function searchPanel({ prefix, text, inValues }, onSelect, signal) {
  const request = { ...prefixRange(prefix), text: btoa(text), in_values: inValues };
  const [list, status] = [el("ul", "matches"), statusLine("Searching…")];
  let searched = 0;

  async function append() {
    const enough = list.children.length + MATCHES;
    status.ariaBusy = "true";
    while (request.key && list.children.length < enough) {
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
    status.ariaBusy = null;
    return request.key !== "";
  }
  return [status, list, later(signal, async () => [moreButton(list, await append(), append)])];
}
