// The dialog for signing in. It opens over the current view, so the user's input is not lost when a
// token expires.

import { call, connection } from "./api.js";
import { ask, el, field, note } from "./dom.js";

/**
 * All calls that wait for a token share one dialog.
 * @type {Promise<boolean> | undefined}
 */
let pending;

/** Resolves to whether the user signed in. */
export function signIn() {
  pending ??= askForPassword().finally(() => {
    pending = undefined;
  });
  return pending;
}

function askForPassword() {
  const name = el("input", { required: true, autocomplete: "username", autocapitalize: "off" });
  const password = el("input", { type: "password", autocomplete: "current-password" });
  const content = [
    connection.token !== "" && note("Your session has expired."),
    !isSecureContext && note("This connection is not encrypted, so others on the network can read the password."),
    field("User", name),
    field("Password", password),
  ];
  return ask("Sign in to stele", "Sign in", content, async () => {
    connection.token = (await call("Auth.Authenticate", { name: name.value, password: password.value })).token;
  });
}
