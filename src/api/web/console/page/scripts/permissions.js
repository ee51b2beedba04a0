// What the user's roles allow, so that the page offers only actions that can succeed. The server
// still decides.

import { call, connection, hasCode, networkFailure, PERMISSION_DENIED } from "./api.js";
import { prefixRange } from "./bytes.js";
import { el, problem } from "./dom.js";
import { label } from "./format.js";
import { asOf } from "./loading.js";
import { revisionLink } from "./route.js";

/** @typedef {{start: Bytes, end: Bytes}} KeySpan The keys from `start` to before `end`. */

/** Sorts after every key, because it is no byte. */
const AFTER_ALL_KEYS = "\u0100";

export class Permissions {
  #readable;
  #writable;

  /** @param {Permission[]} granted */
  constructor(granted) {
    const spans = (/** @type {string} */ other) =>
      granted.filter(({ permType = "READ" }) => permType !== other).map(spanOf);
    this.#readable = spans("WRITE");
    this.#writable = connection.isWritable ? spans("READ") : [];
  }

  /** @param {Promise<Session>} session @param {AbortSignal} signal */
  static async load(session, signal) {
    const { user, is_unrestricted } = await session;
    if (is_unrestricted) return new Permissions([{ permType: "READWRITE", ...prefixRange("") }]);
    const { roles = [] } = await call("Auth.UserGet", { name: user }, signal);
    const granted = await Promise.all(roles.map((role) => call("Auth.RoleGet", { role }, signal)));
    return new Permissions(granted.flatMap(({ perm = [] }) => perm));
  }

  /** Each write compares first, so it also needs read access. @param {Bytes} key */
  mayChange(key) {
    const span = spanOf({ key: btoa(key) });
    return covers(this.#readable, span) && covers(this.#writable, span);
  }

  /** @param {Bytes} prefix */
  mayChangeAll(prefix) {
    const span = spanOf(prefixRange(prefix));
    return covers(this.#readable, span) && covers(this.#writable, span);
  }

  /** @param {Bytes} prefix */
  mayChangeSome(prefix) {
    const { start, end } = spanOf(prefixRange(prefix));
    return this.#writable.some((span) => span.start < end && start < span.end);
  }

  /**
   * Links to all changes of a revision. A user who may not read all keys gets those below `prefix`.
   * @param {Bytes} prefix @param {Int64} revision
   */
  changesLink(prefix, revision) {
    if (covers(this.#readable, spanOf(prefixRange("")))) {
      return revisionLink("All changes of this revision", "", revision);
    }
    const isReadable = covers(this.#readable, spanOf(prefixRange(prefix)));
    return isReadable && revisionLink(`Changes of this revision below ${label(prefix)}`, prefix, revision);
  }
}

/** @param {Permission} range @returns {KeySpan} */
function spanOf({ key = "", range_end = "" }) {
  const [start, end] = [atob(key), atob(range_end)];
  return { start, end: end === "\0" ? AFTER_ALL_KEYS : end || `${start}\0` };
}

/** Several spans may cover it together. @param {KeySpan[]} spans @param {KeySpan} wanted */
function covers(spans, wanted) {
  let reached = wanted.start;
  while (reached < wanted.end) {
    const next = spans.find(({ start, end }) => start <= reached && reached < end);
    if (!next) return false;
    reached = next.end;
  }
  return true;
}

/**
 * If `error` is the refusal of a prefix, returns the user's permissions, with links that open
 * `view` for their prefixes. Throws any other error.
 * @param {unknown} error @param {string} view @param {Promise<Session>} session @param {AbortSignal} signal
 */
export async function explainDenial(error, view, session, signal) {
  if (!hasCode(error, PERMISSION_DENIED)) throw error;
  const { user = "" } = await session;
  const { permissionsOf } = await import("./users.js").catch(networkFailure);
  const permissions = await permissionsOf(user, view, signal);
  return [
    problem("You may not read all keys with this prefix."),
    el("h2", {}, "Your permissions"),
    asOf(),
    permissions,
  ];
}
