// Shows how two versions of a key differ, line by line.

import { decode } from "./bytes.js";
import { el, note } from "./dom.js";
import { hexId } from "./format.js";
import { fieldTree, indentJson, markEscapes, textBlock } from "./value.js";

/** Unchanged lines that are shown around a change. */
const CONTEXT_LINES = 3;

/** Aligning is quadratic. Above this many line pairs, a change is shown as one replacement. */
const MAX_LINE_PAIRS = 1_000_000;

/** @param {KeyValue | undefined} before @param {KeyValue | undefined} after */
export async function diffOf(before, after) {
  const values = [before, after].map((kv) => atob(kv?.value ?? ""));
  const texts = values.map(decode);
  const trees = await Promise.all(values.map(fieldTree));
  const indented = texts.map((text, index) => trees[index] ?? indentJson(text) ?? text);
  // Indenting hides white space, and a cut tree hides its end.
  const mayHide = indented[0] === indented[1] || trees.some((tree) => tree?.endsWith("not shown)\n"));
  const [old, current] = (mayHide ? texts : indented).map((text) => (text ? text.split("\n") : []));
  const leases = [before, after].map((kv) => (kv?.lease ? hexId(kv.lease) : "none"));
  const unchanged = texts[0] === texts[1] && note(texts[0] ? "The value is the same." : "The value is empty.");
  return el(
    "div",
    "stack",
    before && after && leases[0] !== leases[1] && note(`The lease changed from ${leases[0]} to ${leases[1]}.`),
    unchanged || textBlock(withContext(compare(old, current)).join("\n"), "diff", lineRenderer()),
  );
}

/**
 * Returns all lines, each prefixed with a sign: "+", "-" or a space.
 * @param {string[]} old @param {string[]} current
 */
function compare(old, current) {
  const shorter = Math.min(old.length, current.length);
  let [head, tail] = [0, 0];
  while (head < shorter && old[head] === current[head]) head++;
  while (head + tail < shorter && old.at(-1 - tail) === current.at(-1 - tail)) tail++;
  const middle = align(old.slice(head, old.length - tail), current.slice(head, current.length - tail));
  return [...signed(" ", old.slice(0, head)), ...middle, ...signed(" ", old.slice(old.length - tail))];
}

/**
 * Aligns the lines so that a longest common subsequence is shown as unchanged.
 * @param {string[]} old @param {string[]} current
 */
function align(old, current) {
  const lines = [];
  let [i, j] = [0, 0];
  if ((old.length + 1) * (current.length + 1) <= MAX_LINE_PAIRS) {
    // common[a][b] is the length of the longest common subsequence of old[a..] and current[b..].
    const common = Array.from({ length: old.length + 1 }, () => new Uint16Array(current.length + 1));
    for (let a = old.length - 1; a >= 0; a--) {
      for (let b = current.length - 1; b >= 0; b--) {
        common[a][b] = old[a] === current[b] ? common[a + 1][b + 1] + 1 : Math.max(common[a + 1][b], common[a][b + 1]);
      }
    }
    while (i < old.length && j < current.length) {
      if (old[i] === current[j]) {
        lines.push(`  ${old[i++]}`);
        j++;
      } else {
        lines.push(common[i + 1][j] >= common[i][j + 1] ? `- ${old[i++]}` : `+ ${current[j++]}`);
      }
    }
  }
  return [...lines, ...signed("-", old.slice(i)), ...signed("+", current.slice(j))];
}

/** @param {string} sign @param {string[]} lines */
const signed = (sign, lines) => lines.map((line) => `${sign} ${line}`);

/**
 * Replaces the lines that are far from any change with dots.
 * @param {string[]} lines
 */
function withContext(lines) {
  const isNear = lines.map((_, index) =>
    lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some((line) => line[0] !== " "),
  );
  return lines
    .map((line, index) => (isNear[index] ? line : "…"))
    .filter((_, i) => isNear[i] || isNear[i - 1] !== false);
}

/** Colours lines by their sign. A long line may span calls, so its sign is remembered. */
function lineRenderer() {
  let sign = "";
  return (/** @type {string} */ part) =>
    part.split(/(?<=\n)/).map((line) => {
      sign ||= line[0];
      const element = sign === "+" ? el("ins") : el(sign === "-" ? "del" : "span");
      for (const node of markEscapes(line)) element.append(node);
      if (line.endsWith("\n")) sign = "";
      return element;
    });
}
