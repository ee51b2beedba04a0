// Builds elements. Strings always become text nodes, so data is never parsed as markup.

/** @typedef {Node | string | false | undefined} Content */

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {string | Partial<HTMLElementTagNameMap[Tag]>} properties A string sets the class name.
 * @param {...Content} children
 */
export function el(tag, properties = {}, ...children) {
  const element = document.createElement(tag);
  Object.assign(element, typeof properties === "string" ? { className: properties } : properties);
  if (children.length) fill(element, ...children);
  return element;
}

/** @param {Element} element @param {...Content} children */
export function fill(element, ...children) {
  element.replaceChildren(...children.filter((child) => child !== false && child !== undefined));
}

/**
 * Like `fill`. If the old content had the focus, the element takes it, so that the user keeps their place.
 * @param {HTMLElement} element @param {...Content} children
 */
export function refill(element, ...children) {
  const hadFocus = element.contains(document.activeElement);
  fill(element, ...children);
  element.tabIndex = -1;
  if (hadFocus) element.focus({ preventScroll: true });
}

/**
 * Sets the text only if it has changed, because screen readers would announce it again.
 * @param {Element} element @param {string} text
 */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/**
 * Ignores further calls while `action` is running.
 * @param {() => unknown} action
 */
function oneAtATime(action) {
  let isRunning = false;
  return async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (isRunning) return;
    isRunning = true;
    try {
      await action();
    } finally {
      isRunning = false;
    }
  };
}

/**
 * While its action runs, the button ignores presses, and tells screen readers so. It keeps the focus.
 * @param {string} text @param {() => unknown} action
 */
export function button(text, action, className = "") {
  const element = el("button", { type: "button", className }, text);
  element.onclick = oneAtATime(async () => {
    element.ariaDisabled = "true";
    try {
      await action();
    } finally {
      element.ariaDisabled = null;
    }
  });
  return element;
}

/** @param {string} className @param {() => unknown} action @param {...Content} children */
export const form = (className, action, ...children) =>
  el("form", { className, onsubmit: oneAtATime(action) }, ...children);

/** @param {string} text @param {HTMLElement} input */
export const field = (text, input) => el("label", "field", el("span", {}, text), input);

/** An input field for keys, with spell checking and auto-capitalisation turned off. */
export const keyInput = (value = "", placeholder = "") =>
  el("input", { className: "mono", value, placeholder, spellcheck: false, autocapitalize: "off" });

/** @param {string} text @param {"good" | "warn" | "bad" | ""} tone */
export const badge = (text, tone = "") => el("span", `badge ${tone}`, text);

export const note = (text = "") => el("p", "muted", text);

/** A note whose changes are announced by screen readers. */
export const statusLine = (text = "") => el("p", { className: "muted", role: "status" }, text);

/** @param {unknown} error */
export const problem = (error) =>
  el("p", { className: "problem", role: "alert" }, error instanceof Error ? error.message : String(error));

/** @param {string} title @param {...Content} children */
export const card = (title, ...children) => el("section", "card", el("h2", {}, title), ...children);

/**
 * Builds a list of names and values. Entries without a value are left out.
 * @param {Record<string, Content>} values
 */
export function facts(values) {
  const known = Object.entries(values).filter(([, value]) => value);
  return el("dl", "facts", ...known.map(([name, value]) => el("div", {}, el("dt", {}, name), el("dd", {}, value))));
}

/** @param {Content[]} cells */
export const row = (cells) => el("tr", {}, ...cells.map((cell) => el("td", {}, cell)));

/**
 * Builds a table that scrolls sideways on a narrow screen.
 * @param {string} name @param {string[]} columns @param {HTMLElement} body
 */
export function table(name, columns, body) {
  const head = el("thead", {}, el("tr", {}, ...columns.map((column) => el("th", {}, column))));
  return el("div", { className: "scroll", tabIndex: 0, role: "group", ariaLabel: name }, el("table", {}, head, body));
}

/**
 * A button that appends to `list` until `append` reports that nothing is left.
 * @param {HTMLElement} list @param {boolean} hasMore @param {() => boolean | Promise<boolean>} append
 */
export function moreButton(list, hasMore, append) {
  const more = button("Show more", async () => {
    if (await append()) return;
    if (!list.hasAttribute("tabindex")) list.tabIndex = -1;
    list.focus({ preventScroll: true });
    more.remove();
  });
  return hasMore && more;
}

/**
 * Builds a collapsible section that loads its content when it is first opened.
 * @param {Content[]} summary @param {() => Node} content
 */
export function disclosure(summary, content) {
  const details = el("details", {}, el("summary", {}, ...summary));
  details.addEventListener("toggle", () => details.append(content()), { once: true });
  return details;
}

/** @param {number} milliseconds */
export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/** Resolves after the browser has drawn the next frame. */
export const nextPaint = () => new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
