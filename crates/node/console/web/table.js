// Tables. A long one is filtered and paged, so that the document stays small.

import { h, update } from "./dom.js";
import { recall, remember } from "./place.js";

const PAGE = 100;

/**
 * @param {string[]} columns
 * @param {Child[][]} rows
 */
export function table(columns, rows) {
  // On a phone each row is a card, headed by these two columns.
  const [title, status] = [Math.max(0, columns.findIndex((name) => name === "Name" || name === "Object")), columns.findIndex((name) => /^(Status|State|Result)$/.test(name))];
  /** @type {(content: Child, at: number) => Element} */
  const cell = (content, at) => {
    const { length } = typeof content === "string" ? content : content.textContent ?? "";
    const classes = [length > 60 && "long", !length && "blank", at === title && "title", at === status && "status"];
    return h("td", { class: classes.filter(Boolean).join(" "), "data-label": columns[at] }, content);
  };
  const head = h("thead", {}, h("tr", {}, ...columns.map((name) => h("th", { scope: "col" }, name))));
  const body = h("tbody", {}, ...rows.map((row) => h("tr", {}, ...row.map(cell))));
  return h("div", { class: "panel scroll", tabindex: 0 }, h("table", {}, head, body));
}

/**
 * Returns a table with a heading, or nothing if it has no rows.
 * @type {(heading: string, columns: string[], rows: Child[][]) => Child[]}
 */
export const section = (heading, columns, rows) => (rows.length ? [h("h2", {}, heading), table(columns, rows)] : []);

/** @template T */
export class PagedList {
  /** @type {T[] | undefined} */
  #items;
  #page = 0;
  #filter = h("input", { type: "search" });
  #count = h("span", { class: "muted loading" }, "Loading…");
  #previous = h("button", {}, "Previous");
  #next = h("button", {}, "Next");
  #content = h("div");
  #textOf;
  #render;

  /**
   * @param {(item: T) => string} textOf The text that the filter searches.
   * @param {(items: T[]) => Child} render Renders one page.
   * @param {Child[]} controls Further controls next to the filter.
   * @param {string} name Tells the lists of one page apart.
   */
  constructor(textOf, render, controls = [], name = "list") {
    this.#textOf = textOf;
    this.#render = render;
    const { filter = "", page = 0 } = recall(name) ?? {};
    this.#filter.value = filter;
    this.#page = page;
    /** @param {number} page */
    const turn = (page) => {
      this.#show(page);
      remember(name, { filter: this.#filter.value, page: this.#page });
    };
    this.#filter.oninput = () => turn(0);
    this.#previous.onclick = () => turn(this.#page - 1);
    this.#next.onclick = () => turn(this.#page + 1);
    this.#previous.hidden = this.#next.hidden = true;
    const bar = h("div", { class: "bar" }, ...controls, h("label", {}, "Filter", this.#filter), this.#count, this.#previous, this.#next);
    this.element = h("div", { class: "stack" }, bar, this.#content);
  }

  /** @param {T[]} items */
  set(items) {
    this.#items = items;
    this.#count.classList.remove("loading");
    this.#show(this.#page);
  }

  /** @param {number} page */
  #show(page) {
    if (!this.#items) return;
    const words = this.#filter.value.toLowerCase().split(" ").filter(Boolean);
    const matching = this.#items.filter((item) => words.every((word) => this.#textOf(item).toLowerCase().includes(word)));
    const last = Math.max(0, Math.ceil(matching.length / PAGE) - 1);
    this.#page = Math.max(0, Math.min(page, last));
    const first = this.#page * PAGE;
    const shown = matching.slice(first, first + PAGE);
    this.#count.textContent = shown.length ? `${first + 1}–${first + shown.length} of ${matching.length}` : "None";
    this.#previous.hidden = this.#next.hidden = last === 0;
    this.#previous.ariaDisabled = String(this.#page === 0);
    this.#next.ariaDisabled = String(this.#page === last);
    update(this.#content, shown.length ? [this.#render(shown)] : []);
  }
}
