// The "Live" view: the latest changes of a prefix.
//
// Only the last events are kept, and the table is drawn a few times a second. So memory and
// drawing time do not depend on how busy the prefix is.

import { CallError, connection, isOutage, NEEDS_LOGIN, PERMISSION_DENIED, stream } from "./api.js";
import { prefixRange } from "./bytes.js";
import { badge, button, el, note, row, setText, sleep, statusLine, table } from "./dom.js";
import { count, label, plural } from "./format.js";
import { poll, Slot } from "./loading.js";
import { explainDenial } from "./permissions.js";
import { keyLink, prefixForm, revisionLink } from "./route.js";

const KEPT_EVENTS = 100;
const DRAW_MILLISECONDS = 250;
const RECONNECT_MILLISECONDS = 1000;

/** A dead connection looks like a quiet prefix, so a watch connects again after this long without a message. */
const SILENCE_MILLISECONDS = 60_000;

/** @param {import("./route.js").Visit} visit */
export async function liveView({ prefix, signal, ...visit }) {
  const { revision } = await visit.session;
  const panel = new Slot(signal, "card live");
  /** @param {unknown} error */
  const onEnd = (error) => panel.show((signal) => explainDenial(error, "live", visit.session, signal));
  panel.show((signal) => changesPanel(prefix, revision, onEnd, signal));
  return [prefixForm("live", prefix), panel.element];
}

/** @param {Bytes} prefix @param {Int64} revision @param {(error: unknown) => void} onEnd @param {AbortSignal} signal */
function changesPanel(prefix, revision, onEnd, signal) {
  // Screen readers announce only the connection state. Announcing events would flood the user.
  const [body, state, counter] = [el("tbody"), statusLine("Connecting…"), note()];
  /** @type {WatchEvent[]} */
  let undrawn = [];
  let [total, drawn, isPaused] = [0, 0, false];

  const pause = button("Pause", () => {
    isPaused = !isPaused;
    pause.textContent = isPaused ? "Resume" : "Pause";
  });

  async function draw() {
    // Do not redraw while the table has the focus, because that could remove the focused link.
    const isHeld = isPaused || body.contains(document.activeElement);
    if (!isHeld) drawn = total;
    setText(counter, `${plural(total, "change")}${total > drawn ? `, ${count(total - drawn)} not shown yet` : ""}`);
    if (isHeld) return;
    for (const event of undrawn.splice(0)) body.prepend(eventRow(event, prefix));
    while (body.rows.length > KEPT_EVENTS) body.deleteRow(-1);
  }

  /** @param {WatchEvent[]} events */
  function keep(events) {
    total += events.length;
    undrawn = undrawn.concat(events).slice(-KEPT_EVENTS);
  }

  const head = el("div", "bar", el("h2", "grow", "Latest changes"), state, counter, pause);
  watch(prefix, revision, keep, state, signal).catch((error) => signal.aborted || onEnd(error));
  const changes = table("Changes", ["Revision", "Event", "Key", "Value"], body);
  return [head, poll(signal, draw, { milliseconds: DRAW_MILLISECONDS }), changes];
}

/**
 * Reports each event after `revision` exactly once, even across reconnects.
 * @param {Bytes} prefix @param {Int64} revision @param {(events: WatchEvent[]) => void} onEvents
 * @param {HTMLElement} state @param {AbortSignal} signal
 */
async function watch(prefix, revision, onEvents, state, signal) {
  // Request fragments, so that a deletion of a million keys does not arrive as one message.
  // Progress keeps the start revision of a quiet prefix ahead of compactions.
  const options = { fragment: true, progress_notify: true };
  const create_request = { ...prefixRange(prefix), start_revision: Number(revision) + 1, ...options };
  // The number of events since `start_revision` that have already been reported. If the connection
  // breaks between fragments, the server resends these events, and they must be skipped.
  let reported = 0;
  let gap = "";
  for (;;) {
    const silence = new AbortController();
    const connected = AbortSignal.any([signal, connection.ofWatches.signal, silence.signal]);
    const { token } = connection;
    const startTimer = () => setTimeout(() => silence.abort(), SILENCE_MILLISECONDS);
    let timer = startTimer();
    let hasConnected = false;
    try {
      let received = 0;
      for await (const { events = [], ...response } of stream("Watch.Watch", { create_request }, connected)) {
        clearTimeout(timer);
        timer = startTimer();
        hasConnected = true;
        if (response.compact_revision) {
          [create_request.start_revision, reported] = [Number(response.compact_revision), 0];
          gap = `. Changes before revision ${count(response.compact_revision)} may be missing: they were compacted.`;
          break;
        }
        if (response.canceled) {
          const message = response.cancel_reason ?? "The server has cancelled the watch.";
          if (!NEEDS_LOGIN.test(message)) throw cancellation(message);
          if (token === connection.token) await connection.renewLogin();
          break;
        }
        setText(state, `Watching${gap}`);
        onEvents(events.slice(Math.max(0, reported - received)));
        received += events.length;
        reported = Math.max(reported, received);
        if (events.length && !response.fragment) {
          create_request.start_revision = Number(events.at(-1)?.kv.mod_revision) + 1;
          [reported, received] = [reported - received, 0];
        }
        const progress = Number(response.header.revision) + 1;
        if (!events.length && !response.created && progress > create_request.start_revision) {
          [create_request.start_revision, reported] = [progress, 0];
        }
      }
    } catch (error) {
      if (signal.aborted || !(connected.aborted || isOutage(error))) throw error;
    } finally {
      clearTimeout(timer);
    }
    // Screen readers would announce each routine reconnection.
    if (silence.signal.aborted && hasConnected) continue;
    setText(state, "Reconnecting…");
    await sleep(RECONNECT_MILLISECONDS);
  }
}

/** A cancelled watch has no status code, only a reason. @param {string} message */
const cancellation = (message) =>
  new CallError({ message, code: message.endsWith("permission denied") ? PERMISSION_DENIED : undefined });

/** @param {WatchEvent} event @param {Bytes} prefix */
function eventRow({ type, kv }, prefix) {
  const put = kv.version === "1" ? badge("created", "good") : badge("changed", "warn");
  return row([
    revisionLink(count(kv.mod_revision), prefix, kv.mod_revision),
    type === "DELETE" ? badge("deleted", "bad") : put,
    keyLink(atob(kv.key)),
    el("span", "mono muted", label(atob(kv.value ?? ""))),
  ]);
}
