// The frame of the console: the header, the view that the URL selects, and the status bar.
//
// A view is a function from a `Visit` to elements. The visit's signal is aborted when the user
// leaves the view, which ends its calls and timers.

import { call, connection } from "./api.js";
import { badge, button, el, fill, poll, problem, Slot, setText } from "./dom.js";
import { count, fullness, hexId, size, textLabel } from "./format.js";
import { keysView } from "./keys.js";
import { signIn } from "./login.js";
import { address, addressUpdater, currentRoute } from "./route.js";

/** Only the first view is loaded with the page (see `../../files.rs`). The others are imported on demand. */
const VIEWS = [
  { name: "keys", title: "Keys", load: async () => keysView },
  { name: "history", title: "History", load: async () => (await import("./history.js")).historyView },
  { name: "live", title: "Live", load: async () => (await import("./live.js")).liveView },
  { name: "conflicts", title: "Conflicts", load: async () => (await import("./conflicts.js")).conflictsView },
  { name: "cluster", title: "Cluster", load: async () => (await import("./cluster.js")).clusterView },
  { name: "leases", title: "Leases", load: async () => (await import("./leases.js")).leasesView },
  { name: "users", title: "Users", load: async () => (await import("./users.js")).usersView },
];

const NO_LEADER = "No quorum: this member knows no leader, so reads and writes wait or fail. Cluster shows why.";

const links = VIEWS.map(({ title }) => el("a", {}, title));
const [account, failure, heading] = [el("div", "bar"), el("div", "toast"), el("h1", "unseen")];
const [storeLine, quorumLine, alarmLine] = [el("p"), problem(""), problem("")];
const damageLine = problem("");
const faultsLine = el("p", { role: "status" });
const [memberName, revisionText] = [el("strong"), el("span", "muted")];
/** @type {Map<Int64, string>} By member id. Behind a load balancer, several members may answer. */
const memberNames = new Map();
const content = new Slot(new AbortController().signal);

function showView() {
  const { view: name, place } = currentRoute();
  const view = VIEWS.find((each) => each.name === name) ?? VIEWS[0];
  for (const [index, each] of VIEWS.entries()) {
    links[index].href = address(each.name, { prefix: place.prefix });
    links[index].ariaCurrent = each === view ? "page" : null;
  }
  heading.textContent = view.title;
  document.title = `${view.title} · stele`;
  fill(failure);
  content.show(async (signal) => {
    // The session is a promise, so that the view's own calls need not wait for it.
    const visit = { prefix: "", ...place, session: loadSession(), signal, remember: addressUpdater(view.name) };
    watchMember(signal);
    const [elements] = await Promise.all([view.load().then((build) => build(visit)), showFaults(visit)]);
    return elements;
  });
}

/**
 * Shows the member, its revision, the limit, the alarms and a lost quorum around the view. The view
 * itself reports a server that fails.
 * @param {AbortSignal} signal
 */
async function watchMember(signal) {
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
    memberName.title = await nameOfMember(status.header.member_id, signal);
    setText(memberName, memberName.title);
  }
  function clear() {
    setText(storeLine, "");
    setText(revisionText, "");
  }
  const refreshOrClear = () => refresh().catch(() => signal.aborted || clear());
  await refreshOrClear();
  poll(signal, refreshOrClear);
}

/**
 * Asks only for a name that is not known yet, because the call probes every peer.
 * @param {Int64} id @param {AbortSignal} signal
 */
async function nameOfMember(id, signal) {
  if (!memberNames.get(id)) {
    const { members } = await call("Console.Health", {}, signal);
    for (const { member } of members) memberNames.set(member.ID, textLabel(member.name ?? ""));
  }
  return memberNames.get(id) || hexId(id);
}

/** @param {import("./route.js").Visit} visit */
async function showFaults(visit) {
  const session = await visit.session;
  if (!session.has_faults) return setText(faultsLine, "");
  const { watchFaults } = await import("./faults.js");
  watchFaults(faultsLine, session, visit.signal);
}

async function loadSession() {
  const session = await call("Console.Session", {});
  fill(
    account,
    !connection.isWritable && badge("read-only"),
    session.user && el("span", {}, textLabel(session.user)),
    session.user && (connection.token ? button("Sign out", () => location.reload()) : signInButton()),
  );
  return session;
}

const signInButton = () => button("Sign in", async () => (await signIn()) && showView());

connection.signIn = async () => {
  if (await signIn()) {
    await loadSession();
    return true;
  }
  // Close the view. Otherwise its next refresh would prompt for the password again.
  fill(account, signInButton());
  content.show(() => [problem("Sign in to continue.")]);
  return false;
};

const { style } = document.documentElement;
style.colorScheme = localStorage.getItem("stele-theme") ?? "";
const theme = button("◐", () => {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  style.colorScheme = (style.colorScheme || system) === "dark" ? "light" : "dark";
  localStorage.setItem("stele-theme", style.colorScheme);
});
theme.title = theme.ariaLabel = "Switch between light and dark";

// Shows the error of any failed action that does not display the error itself.
addEventListener("unhandledrejection", (event) => {
  if (event.reason?.name === "AbortError") return event.preventDefault();
  const dismiss = button("Dismiss", () => fill(failure));
  fill(failure, problem(event.reason), dismiss);
});
addEventListener("hashchange", showView);

document.body.append(
  el(
    "header",
    {},
    el("span", "brand", "stele"),
    el("nav", {}, ...links),
    el("div", "member", memberName, revisionText),
    el("div", "bar", account, theme),
  ),
  el("main", {}, heading, quorumLine, damageLine, alarmLine, content.element, failure),
  el("footer", {}, storeLine, faultsLine),
);
showView();
