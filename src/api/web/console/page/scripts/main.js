// Starts the console, and decides whose page it is.
//
// Everything that a user has read or typed is in one `Frame`. While the dialog for signing in is
// open, that frame is off the page, and the address names no key. The frame returns only if the same
// user signs in. Otherwise it is dropped, and its calls, streams and timers end.

import { connection, interruptWatches } from "./api.js";
import { button, el, fill, problem } from "./dom.js";
import { Frame } from "./frame.js";
import { askForLogin } from "./login.js";
import { forgetPlace, isPlaceHidden, showPlaceTo } from "./route.js";

/** @type {Frame | undefined} */
let frame;

/** @type {string | undefined} Empty while authentication is off, and undefined while it is unknown. */
let currentUser;

/** @type {Promise<void> | undefined} All calls that wait for a token share one dialog. */
let signingIn;

/** @param {string | undefined} user */
function openFrame(user) {
  dropFrame();
  currentUser = user;
  showPlaceTo(user);
  frame = new Frame({ identify, signIn: () => signIn(false), signOut }, connection.ofUser.signal);
  fill(document.body, frame.element);
  frame.showView();
}

function dropFrame() {
  connection.ofUser.abort();
  connection.ofUser = new AbortController();
  frame = undefined;
}

/**
 * The user can also change without a password: by a certificate, or when authentication is turned on or off.
 * @param {string} user The server's name for the caller.
 */
function identify(user) {
  if (signingIn || user === currentUser) return;
  if (currentUser !== undefined || isPlaceHidden()) return openFrame(user);
  currentUser = user;
  showPlaceTo(user);
}

/** @param {boolean} isRefused Whether the server has refused the current user. */
function signIn(isRefused) {
  signingIn ??= changeUser(isRefused).finally(() => {
    signingIn = undefined;
  });
  return signingIn;
}

/** @param {boolean} isRefused */
async function changeUser(isRefused) {
  fill(document.body);
  showPlaceTo(undefined);
  interruptWatches();

  const reason = connection.token
    ? "Your session has expired. Sign in as the same user to continue where you were."
    : "The server now asks for a password.";
  const login = await askForLogin(isRefused && currentUser !== undefined && reason);
  if (!login && isRefused) return showSignedOut();

  const { user, token } = login ?? { user: currentUser, token: connection.token };
  connection.token = token;
  if (!frame || user !== currentUser) return openFrame(user);
  showPlaceTo(user);
  frame.putBack();
}

function showSignedOut() {
  dropFrame();
  connection.token = "";
  currentUser = undefined;
  const again = button("Sign in", () => openFrame(undefined), "primary");
  fill(document.body, el("main", "stack", el("h1", "brand", "stele"), problem("Sign in to continue."), again));
}

/** As in etcd, no call ends a token. The page only forgets it. */
function signOut() {
  connection.token = "";
  forgetPlace();
  openFrame(undefined);
}

connection.renewLogin = () => signIn(true);

addEventListener("hashchange", () => {
  if (signingIn) {
    dropFrame();
    showPlaceTo(undefined);
  } else if (frame && currentUser !== undefined) {
    showPlaceTo(currentUser);
    frame.showView();
  } else {
    openFrame(undefined);
  }
});

addEventListener("unhandledrejection", (event) => {
  if (event.reason?.name === "AbortError") return event.preventDefault();
  frame?.showFailure(event.reason);
});

document.documentElement.style.colorScheme = localStorage.getItem("stele-theme") ?? "";
openFrame(undefined);
