// Lists the active fault rules in the status bar of a test server. Other servers never load this file.

import { call } from "./api.js";
import { setText } from "./dom.js";
import { count, label } from "./format.js";
import { poll } from "./loading.js";

/** More rules would push the view off the screen. */
const SHOWN_RULES = 5;

const INTRODUCTION = "This server is for tests: it can inject faults.";

/** @param {HTMLElement} line @param {Session} session @param {AbortSignal} signal */
export async function watchFaults(line, session, signal) {
  if (!session.is_unrestricted) return setText(line, `${INTRODUCTION} Only root can see the rules.`);
  async function refresh() {
    const text = await activeRules(signal).catch(() => "Its rules cannot be read now.");
    if (!signal.aborted) setText(line, `${INTRODUCTION} ${text}`);
  }
  await refresh();
  poll(signal, refresh);
}

/** @param {AbortSignal} signal */
async function activeRules(signal) {
  const { rules = [] } = await call("Faults.ListRules", {}, signal);
  const active = rules.filter(
    ({ rule, injected }) => !Number(rule.count) || Number(injected ?? 0) < Number(rule.count),
  );
  if (!active.length) return "No rule is active on this member.";
  const lines = active.slice(0, SHOWN_RULES).map(describe);
  if (active.length > SHOWN_RULES) lines.push(`and ${active.length - SHOWN_RULES} more: run "stele fault list"`);
  return `Active rules of this member: ${lines.join("; ")}`;
}

/** Leaves out the number of injected faults, because screen readers announce each change. @param {RuleStatus} status */
function describe({ rule }) {
  const details = [
    rule.error,
    rule.milliseconds && `${count(rule.milliseconds)} ms`,
    rule.method && `method ${rule.method}`,
    rule.prefix ? `prefix ${label(atob(rule.prefix))}` : "all keys",
    Number(rule.probability) < 1 && `probability ${rule.probability}`,
    Number(rule.count) > 0 && `count ${count(rule.count)}`,
  ];
  return `${rule.action}: ${details.filter(Boolean).join(", ")}`;
}
