// Modal dialogs. A dialog belongs to the view that has opened it, and closes with that view.

import { button, el, fill, form, problem } from "./dom.js";

/** @typedef {{dialogs: HTMLElement, signal: AbortSignal, checkStore?: () => Promise<unknown>}} DialogOwner */

const EARLIER_ATTEMPT = "Your earlier attempt may have been applied. Cancel, and look at History, to find out.";

/** A write has been sent, but no reply says whether it was applied. */
export class UnknownOutcome extends Error {}

/**
 * A reason not to submit that the user may overrule. That takes a button of its own, so that a
 * double click on the usual button cannot do it.
 */
export class Objection extends Error {
  /** @param {string} message @param {string} action The button's text. @param {() => void} overrule */
  constructor(message, action, overrule) {
    super(message);
    this.action = action;
    this.overrule = overrule;
  }
}

/**
 * Opens a form in a dialog, and resolves to whether it was submitted. If `submit` fails, the
 * dialog stays open and shows the error. Rejects when the owner's signal is aborted.
 * @param {DialogOwner} owner @param {string} title @param {string} action
 * @param {import("./dom.js").Content[]} content @param {() => unknown} [submit]
 */
export async function ask({ dialogs, signal, checkStore }, title, action, content, submit) {
  signal.throwIfAborted();
  const [dialog, failure] = [el("dialog", { ariaLabel: title }), el("div", "stack")];
  const cancel = button("Cancel", () => dialog.close());
  const buttons = el("div", "bar end", cancel, el("button", action === "Delete" ? "bad" : "primary", action));
  const fields = form("stack", accept, el("h2", {}, title), ...content, failure, buttons);
  let hasUnknownOutcome = false;
  dialog.oncancel = () => !cancel.disabled;
  dialog.addEventListener("click", ignoreUnintended, { capture: true });

  /** The second half of a double click can hit a button that the user has not seen yet. @param {MouseEvent} event */
  function ignoreUnintended(event) {
    if (!(event.target instanceof HTMLButtonElement && (event.detail > 1 || cancel.disabled))) return;
    event.preventDefault();
    event.stopPropagation();
  }

  /** A request can be neither taken back nor changed once it has been sent. @param {boolean} isLocked */
  function lock(isLocked) {
    cancel.disabled = isLocked;
    for (const input of fields.querySelectorAll("input, textarea")) input.toggleAttribute("readonly", isLocked);
  }

  async function accept() {
    lock(true);
    try {
      await checkStore?.();
      signal.throwIfAborted();
      await submit?.();
      dialog.close("submitted");
    } catch (error) {
      // If the user has left meanwhile, the frame shows the error.
      if (!dialog.open) throw error;
      const reminder = hasUnknownOutcome && problem(EARLIER_ATTEMPT);
      fill(failure, problem(error), reminder, error instanceof Objection && overruleButton(error));
      hasUnknownOutcome ||= error instanceof UnknownOutcome;
      lock(false);
    }
  }

  /** @param {Objection} objection */
  function overruleButton({ action, overrule }) {
    return button(action, () => {
      overrule();
      fields.requestSubmit();
    });
  }

  dialog.append(fields);
  dialogs.append(dialog);
  if (dialog.isConnected) dialog.showModal();
  const close = () => dialog.close();
  signal.addEventListener("abort", close);
  await new Promise((resolve) => dialog.addEventListener("close", resolve));
  signal.removeEventListener("abort", close);
  dialog.remove();
  signal.throwIfAborted();
  return dialog.returnValue === "submitted";
}

/**
 * Shows the dialogs of an element that has been off the page. They stop being modal when they leave it.
 * @param {HTMLElement} dialogs
 */
export function reopenDialogs(dialogs) {
  for (const dialog of dialogs.querySelectorAll("dialog")) {
    dialog.open = false;
    dialog.showModal();
  }
}
