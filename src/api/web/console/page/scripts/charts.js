// Small charts of this member's requests, latency and size. The page collects the points itself,
// so a chart begins when the view is opened.

import { el, setText } from "./dom.js";
import { count, size } from "./format.js";

/** With a refresh every three seconds, a chart covers five minutes. */
const MAX_POINTS = 100;

/** @typedef {{milliseconds: number, requests: number, microseconds: number}} Totals */

export class Charts {
  #rate = new Chart("Requests a second", (rate) => (rate < 10 ? rate.toFixed(1) : count(Math.round(rate))));
  #latency = new Chart("Mean latency", (microseconds) => `${Number((microseconds / 1000).toPrecision(2))} ms`);
  #size = new Chart("Size of the store", size);
  /** @type {Totals | undefined} */
  #before;
  element = el("div", "charts", this.#rate.element, this.#latency.element, this.#size.element);

  /** @param {Responses["Console.Health"]} health @param {Responses["Space.Capacity"]} capacity */
  add({ requests = "0", request_microseconds = "0" }, { used_bytes = "0" }) {
    const now = {
      milliseconds: performance.now(),
      requests: Number(requests),
      microseconds: Number(request_microseconds),
    };
    const before = this.#before;
    this.#before = now;
    this.#size.add(Number(used_bytes));
    // The totals begin again after a restart.
    if (!before || now.requests < before.requests) return;
    const answered = now.requests - before.requests;
    this.#rate.add((1000 * answered) / (now.milliseconds - before.milliseconds));
    this.#latency.add(answered ? Math.max(0, now.microseconds - before.microseconds) / answered : undefined);
  }
}

class Chart {
  /** @type {(number | undefined)[]} */
  #points = [];
  #format;
  #newest = el("strong", {}, "measuring");
  #highest = el("span", "muted");
  #line = svg("path", {});

  /** @param {string} title @param {(value: number) => string} format */
  constructor(title, format) {
    this.#format = format;
    const plot = svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" });
    plot.append(this.#line);
    const caption = el("figcaption", {}, el("span", "muted", title), this.#newest, this.#highest);
    this.element = el("figure", {}, caption, plot);
  }

  /** @param {number | undefined} value Undefined leaves a gap. */
  add(value) {
    const points = [...this.#points, value].slice(-MAX_POINTS);
    this.#points = points;
    const highest = Math.max(...points.map((point) => point ?? 0));
    setText(this.#newest, value === undefined ? "no requests" : this.#format(value));
    setText(this.#highest, highest ? `highest: ${this.#format(highest)}` : "");
    const steps = points.map((point, index) => {
      if (point === undefined) return "";
      const place = `${(100 * index) / Math.max(1, points.length - 1)} ${100 - (100 * point) / (highest || 1)}`;
      return points[index - 1] === undefined ? `M${place}h0` : `L${place}`;
    });
    this.#line.setAttribute("d", steps.join(""));
  }
}

/** @param {string} tag @param {Record<string, string>} attributes */
function svg(tag, attributes) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
}
