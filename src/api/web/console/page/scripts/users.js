// The "Users" view: users with their roles, and roles with their permissions. Users without the
// root role see only their own permissions.

import { call } from "./api.js";
import { prefixRange } from "./bytes.js";
import { card, el, moreButton, note, row, table } from "./dom.js";
import { label, textLabel } from "./format.js";
import { asOf } from "./loading.js";
import { keyLink, link } from "./route.js";

/** Rows are loaded in pages, because each row needs its own call to the server. */
const PAGE_ROWS = 50;
const ACCESS = { READ: "read", WRITE: "write", READWRITE: "read and write" };

/** @param {import("./route.js").Visit} visit */
export async function usersView({ session, signal }) {
  const { user, is_unrestricted } = await session;
  if (user && !is_unrestricted) return [card("Your permissions", asOf(), await permissionsOf(user, "keys", signal))];
  const { users = [] } = await call("Auth.UserList", {}, signal);
  const { roles = [] } = await call("Auth.RoleList", {}, signal);
  const userTable = await namesTable(["User", "Roles"], users, async (name) => {
    const { roles = [] } = await call("Auth.UserGet", { name }, signal);
    return roles.map(textLabel).join(", ");
  });
  return [
    !user && note("Authentication is off, so every client has full access."),
    card("Users", asOf(), userTable),
    card("Roles", asOf(), await roleTable(roles, "keys", signal)),
  ];
}

/** @param {string} name @param {string} view The view that a prefix links to. @param {AbortSignal} signal */
export async function permissionsOf(name, view, signal) {
  return roleTable((await call("Auth.UserGet", { name }, signal)).roles ?? [], view, signal);
}

/** @param {string[]} roles @param {string} view @param {AbortSignal} signal */
function roleTable(roles, view, signal) {
  return namesTable(["Role", "Permissions"], roles, async (role) => {
    if (role === "root") return "everything";
    const { perm = [] } = await call("Auth.RoleGet", { role }, signal);
    const lines = perm.map((each) => el("span", {}, `${ACCESS[each.permType ?? "READ"]} `, ...keysOf(each, view)));
    return el("div", "lines", ...lines);
  });
}

/** @param {Permission} permission @param {string} view */
function keysOf({ key = "", range_end = "" }, view) {
  const [start, end] = [atob(key), atob(range_end)];
  if (!end) return ["key ", keyLink(start)];
  if (end === "\0") return [start <= "\0" ? "all keys" : `from ${label(start)} on`];
  if (prefixRange(start).range_end !== range_end) return [`from ${label(start)} to before ${label(end)}`];
  return ["prefix ", link(label(start), view, { prefix: start }, "mono")];
}

/** @param {string[]} columns @param {string[]} names @param {(name: string) => Promise<Node | string>} describe */
async function namesTable(columns, names, describe) {
  const body = el("tbody");
  async function append() {
    const page = names.slice(body.rows.length, body.rows.length + PAGE_ROWS);
    body.append(...(await Promise.all(page.map(async (name) => row([textLabel(name), await describe(name)])))));
    return body.rows.length < names.length;
  }
  const list = table(`${columns[0]}s`, columns, body);
  return el("div", "stack", list, moreButton(list, await append(), append));
}
