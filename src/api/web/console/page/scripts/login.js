// The dialog for signing in.

import { call } from "./api.js";
import { ask } from "./dialog.js";
import { el, field, note } from "./dom.js";

/**
 * Resolves to undefined if the user cancels.
 * @param {string | false} interruption Why the dialog interrupts the user. This text takes the focus,
 *   because the rest of what the user is typing would reach the server's log as a name.
 */
export async function askForLogin(interruption) {
  const name = el("input", { required: true, autocomplete: "username", autocapitalize: "off" });
  const password = el("input", { type: "password", autocomplete: "current-password" });
  const content = [
    interruption && el("p", { className: "muted", tabIndex: -1, autofocus: true }, interruption),
    !isSecureContext && note("This connection is not encrypted, so others on the network can read the password."),
    field("User", name),
    field("Password", password),
  ];
  /** @type {{user: string, token: string} | undefined} */
  let login;
  const page = { dialogs: document.body, signal: new AbortController().signal };
  await ask(page, "Sign in to stele", "Sign in", content, async () => {
    const user = name.value;
    const { token } = await call("Auth.Authenticate", { name: user, password: password.value });
    login = { user, token };
  });
  return login;
}
