// Shows a value as a tree of protobuf fields, as JSON, as text or in hex, and as a one-line preview.

import { call } from "./api.js";
import { decode, hex, hexEscapes, UNPRINTABLE } from "./bytes.js";
import { button, el, fill, moreButton, note } from "./dom.js";

/** Long text is shown in parts that double in size. A megabyte at once would freeze the page. */
const FIRST_PART_CHARACTERS = 16_384;

/** Caps JSON indentation. Otherwise the text would grow quadratically with the nesting depth. */
const MAX_INDENT = 20;

/** More than fits into a row of the tree on a wide screen. */
const PREVIEW_CHARACTERS = 120;

/** Each coloured token is an element, and too many would freeze the page. Longer parts stay plain. */
const MAX_COLOURED_CHARACTERS = 65_536;

/** A string, which may be cut off at the end, or a number, true, false or null. */
const JSON_TOKEN = /("[^"\\]*(?:\\.[^"\\]*)*"?|[\w.+-]+)/;

/**
 * Whether a value is UTF-8 without control characters other than tabs and line ends. Kubernetes'
 * ciphertext is never text, whatever its bytes are.
 * @param {Bytes} value
 */
const isText = (value) => !/^k8s:enc:|(?![\t\n\r])[\p{Cc}\p{Cs}]/u.test(decode(value));

/**
 * Says why an edit could break the value, or returns undefined. kube-apiserver stores custom
 * resources as JSON, and one that it cannot decode takes away the list of its whole kind.
 * @param {Bytes} value
 */
export function whyNotEditable(value) {
  if (!isText(value)) return "This value is not text, so it cannot be changed here.";
  const object = indentJson(decode(value)) && JSON.parse(decode(value));
  const isKubernetes = object?.apiVersion && object.kind && object.metadata?.uid;
  return isKubernetes ? "This is a Kubernetes object. Change it with kubectl." : undefined;
}

/**
 * The fields of a protobuf value, one a line, or undefined for any other value. A message can be
 * valid text, and then usually begins with a newline, which is the tag of field 1.
 * @param {Bytes} value
 */
export const fieldTree = async (value) =>
  isText(value) && value[0] !== "\n" ? undefined : (await call("Console.Fields", { value: btoa(value) })).tree;

/** @param {Bytes} value @param {string} [format] The format to begin with, if the value has it. */
export async function valueViewer(value, format) {
  if (!value) return note("The value is empty.");
  const text = decode(value);
  const [json, tree] = [indentJson(text), await fieldTree(value)];
  const provider = encryptionProvider(value);
  const formats = {
    ...(provider && { Kubernetes: () => el("p", "block", `Encrypted with ${provider}`) }),
    ...(tree && { Fields: () => textBlock(tree) }),
    ...(json && { JSON: () => jsonBlock(json) }),
    Text: () => textBlock(text),
    Hex: () => textBlock(hexDump(value), "hex"),
  };
  const body = el("div");
  const choices = Object.entries(formats).map(([name, render]) =>
    button(name, () => {
      for (const choice of choices) choice.ariaPressed = String(choice.textContent === name);
      fill(body, render());
    }),
  );
  (choices.find((choice) => choice.textContent === format) ?? choices[0]).click();
  return el("div", "stack", el("div", { className: "choices", role: "group", ariaLabel: "Format" }, ...choices), body);
}

/**
 * The start of a text on one line. Other values are only described, because their bytes say little.
 * @param {Bytes} value
 */
export function valuePreview(value) {
  if (!value) return [el("i", {}, "empty")];
  if (encryptionProvider(value)) return [el("i", {}, "encrypted")];
  if (!isText(value)) return [el("i", {}, value.startsWith("k8s\0") ? "Kubernetes object" : "binary")];

  const text = decode(value);
  const json = indentJson(text);
  const characters = [...(json ? json.replace(/\n */g, " ") : text.replace(/\r?\n/g, "↵"))];
  const start = characters.slice(0, PREVIEW_CHARACTERS).join("");
  return [...(json ? colourJson(start) : markEscapes(start)), characters.length > PREVIEW_CHARACTERS && "…"];
}

/** @param {Bytes} value */
const encryptionProvider = (value) => /^k8s:enc:(\w+:v\d+):/.exec(value)?.[1];

/** @param {string} json */
function jsonBlock(json) {
  let isAtLineStart = true;
  return textBlock(json, "", (part) => {
    // A part that begins within a line may begin within a string, which would swap the colours.
    const isColoured = isAtLineStart && part.length <= MAX_COLOURED_CHARACTERS;
    isAtLineStart = part.endsWith("\n");
    return isColoured ? colourJson(part) : markEscapes(part);
  });
}

/** @param {string} json A part of the result of `indentJson` that begins outside a string. */
function colourJson(json) {
  return json.split(JSON_TOKEN).map((token, index, tokens) => {
    if (index % 2 === 0) return token;
    if (!token.startsWith('"')) return el("span", "json-literal", token);
    const span = el("span", tokens[index + 1].startsWith(":") ? "json-name" : "json-string");
    for (const node of markEscapes(token)) span.append(node);
    return span;
  });
}

/**
 * Shows decoded text. Unprintable bytes appear as highlighted escapes.
 * @param {string} text @param {(part: string) => (Node | string)[]} render
 */
export function textBlock(text, className = "", render = markEscapes) {
  const block = el("pre", { className: `block ${className}`, tabIndex: 0 });
  let shown = 0;
  function append() {
    let end = 2 * shown + FIRST_PART_CHARACTERS;
    // Extend the part to the next line break if one is near. Never split a surrogate pair.
    end += text.slice(end, end + FIRST_PART_CHARACTERS).indexOf("\n") + 1;
    if ((text.codePointAt(end - 1) ?? 0) > 0xffff) end++;
    for (const node of render(text.slice(shown, end))) block.append(node);
    shown = end;
    return shown < text.length;
  }
  return el("div", "stack", block, moreButton(block, append(), append));
}

/** @param {string} text */
export function markEscapes(text) {
  return text.split(UNPRINTABLE).map((part, index) => (index % 2 ? el("mark", {}, hexEscapes(part)) : part));
}

/**
 * Returns undefined unless the text is a JSON object or array. Only white space is changed:
 * `JSON.stringify` would round large numbers and drop repeated names.
 * @param {string} text
 */
export function indentJson(text) {
  try {
    if (!(JSON.parse(text) instanceof Object)) return undefined;
  } catch {
    return undefined;
  }
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, MAX_INDENT))}`;
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") {
      depth++;
      return token + newline();
    }
    if (token === "}" || token === "]") {
      depth--;
      return newline() + token;
    }
    if (token === ",") return token + newline();
    return token === ":" ? ": " : token.trim();
  });
}

/** @param {Bytes} value */
function hexDump(value) {
  return value.replace(/.{1,16}/gs, (line, offset) => {
    const digits = [...line].map(hex).join(" ").padEnd(47);
    return `${offset.toString(16).padStart(6, "0")}  ${digits}  ${line.replace(/[^ -~]/g, ".")}\n`;
  });
}
