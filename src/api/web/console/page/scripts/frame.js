// The page of one user: the header, the view that the URL selects, its dialogs, and the status bar.
//
// A view is a function from a `Visit` to elements. The visit's signal is aborted when the user
// leaves the view, which ends its calls and timers, and closes its dialogs.

import { call, connection, networkFailure } from "./api.js";
import { reopenDialogs } from "./dialog.js";
import { badge, button, el, fill, problem, setText } from "./dom.js";
import { textLabel } from "./format.js";
import { keysView } from "./keys.js";
import { Slot } from "./loading.js";
import { watchMember } from "./member.js";
import { address, addressUpdater, currentRoute, navigate } from "./route.js";

/** @typedef {{identify: (user: string) => void, signIn: () => unknown, signOut: () => void}} Account */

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

const STORE_REPLACED = "The store has been wiped, restored or replaced, so this view has been loaded again.";

export class Frame {
  #links = VIEWS.map(({ title }) => viewLink(title));
  #accountBar = el("div", "bar");
  #heading = el("h1", "unseen");
  #failure = el("div", "toast");
  #faultsLine = el("p", { role: "status" });
  #dialogs = el("div");
  /** @type {import("./route.js").Searches} */
  #searches = new Map();
  /** @type {Session | undefined} The session that the view was built for. */
  #session;
  #content;
  #account;
  #checkStore;

  /** @param {Account} account @param {AbortSignal} signal Aborted when the frame is dropped. */
  constructor(account, signal) {
    this.#account = account;
    this.#content = new Slot(signal);
    // A failure is about the last action, so the next action takes it away.
    this.#content.element.onclick = () => fill(this.#failure);
    const member = watchMember(
      signal,
      (session) => this.#followSession(session),
      () => {
        navigate(location.hash);
        this.showFailure(STORE_REPLACED);
      },
    );
    this.#checkStore = member.checkStore;
    const controls = el("div", "bar", this.#accountBar, themeButton());
    this.element = el(
      "div",
      "frame",
      el("header", {}, el("span", "brand", "stele"), el("nav", {}, ...this.#links), member.summary, controls),
      el("main", {}, this.#heading, ...member.warnings, this.#content.element, this.#failure),
      el("footer", {}, member.storeLine, this.#faultsLine),
      this.#dialogs,
    );
  }

  showView() {
    const { view: name, place, search } = currentRoute(this.#searches);
    const view = VIEWS.find((each) => each.name === name) ?? VIEWS[0];
    for (const [index, each] of VIEWS.entries()) {
      this.#links[index].href = address(each.name, { prefix: place.prefix });
      this.#links[index].ariaCurrent = each === view ? "page" : null;
    }
    this.#heading.textContent = view.title;
    document.title = `${view.title} · stele`;
    fill(this.#failure);
    this.#content.show(async (signal) => {
      // The session is a promise, so that the view's own calls need not wait for it.
      const session = this.#loadSession(signal);
      const remember = addressUpdater(view.name, this.#searches, signal);
      const owner = { signal, dialogs: this.#dialogs, checkStore: this.#checkStore };
      const visit = { prefix: "", ...place, search, session, remember, ...owner };
      const building = view.load().then((build) => build(visit), networkFailure);
      const [elements] = await Promise.all([building, this.#showFaults(visit)]);
      return elements;
    });
  }

  /** Returns the frame to the page, with its dialogs. */
  putBack() {
    fill(document.body, this.element);
    reopenDialogs(this.#dialogs);
  }

  /**
   * Shows the error of a failed action that does not display the error itself.
   * @param {unknown} error
   */
  showFailure(error) {
    const dismiss = button("Dismiss", () => fill(this.#failure));
    fill(this.#failure, problem(error), dismiss);
  }

  /**
   * Loads the view again when the user gains or loses the root role, but keeps an open dialog's input.
   * @param {Session} session
   */
  #followSession({ user = "", is_unrestricted }) {
    if (!this.#session) return;
    if (user !== (this.#session.user ?? "")) return this.#account.identify(user);
    const hasDialog = !this.element.isConnected || this.#dialogs.hasChildNodes();
    if (!hasDialog && is_unrestricted !== this.#session.is_unrestricted) navigate(location.hash);
  }

  /** @param {AbortSignal} signal */
  async #loadSession(signal) {
    const session = await call("Console.Session", {}, signal);
    this.#session = session;
    const { identify, signIn, signOut } = this.#account;
    identify(session.user ?? "");
    fill(
      this.#accountBar,
      !connection.isWritable && badge("read-only"),
      session.user && el("span", {}, textLabel(session.user)),
      session.user && (connection.token ? button("Sign out", signOut) : button("Sign in", signIn)),
    );
    return session;
  }

  /** @param {import("./route.js").Visit} visit */
  async #showFaults(visit) {
    const session = await visit.session;
    if (!session.has_faults) return setText(this.#faultsLine, "");
    const { watchFaults } = await import("./faults.js").catch(networkFailure);
    watchFaults(this.#faultsLine, session, visit.signal);
  }
}

/**
 * The link of the current view loads that view again.
 * @param {string} title
 */
function viewLink(title) {
  const link = el("a", {}, title);
  link.onclick = (event) => {
    if (link.hash !== location.hash || event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    navigate(link.hash);
  };
  return link;
}

function themeButton() {
  const { style } = document.documentElement;
  const theme = button("◐", () => {
    const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
    style.colorScheme = (style.colorScheme || system) === "dark" ? "light" : "dark";
    localStorage.setItem("stele-theme", style.colorScheme);
  });
  theme.title = theme.ariaLabel = "Switch between light and dark";
  return theme;
}
