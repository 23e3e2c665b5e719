// A list that creates elements only for visible rows, so that hundreds of thousands of rows scroll smoothly.
//
// The list itself has the focus. `aria-activedescendant` identifies the active row; the arrow keys change it.

import {element} from "./dom.js";

// Pixels.
export const ROW_HEIGHT = 28;
const ROWS_BEYOND = 10;
// Browsers limit the height of an element to about 33 million pixels.
const HEIGHT_MAX = 30_000_000;

export class VirtualList {
  /**
   * `render(index)` returns the element of a row. `onActivate(index, event)` is called for a click and for Enter.
   * `onKey(event)` receives other keys. `onScroll(firstIndex, lastIndex)` is called after the rows in view changed.
   */
  constructor({label, role, render, onActivate, onKey = () => {}, onScroll = () => {}}) {
    this.count = 0;
    this.active = 0;
    this.retry = 0;
    this.rowHeight = ROW_HEIGHT;
    this.render = render;
    this.onActivate = onActivate;
    this.onKey = onKey;
    this.onScroll = onScroll;
    this.rows = element("div", {class: "rows", role: "presentation"});
    this.element = element(
      "div",
      {
        class: "virtual-list",
        role,
        tabindex: "0",
        "aria-label": label,
        onscroll: () => this.refresh(),
        onkeydown: (event) => this.#handleKey(event),
        onclick: (event) => this.#handleClick(event),
      },
      this.rows,
    );
    this.observer = new ResizeObserver(() => this.refresh());
    this.observer.observe(this.element);
  }

  /** Set the number of rows and draw those in view. */
  setCount(count) {
    this.count = count;
    this.active = Math.max(0, Math.min(this.active, count - 1));
    this.rows.style.height = `${Math.min(count * this.rowHeight, HEIGHT_MAX)}px`;
    this.refresh();
  }

  /** Draw the rows in view again. This waits while a row is pressed, because replacing it would lose the click. */
  refresh() {
    cancelAnimationFrame(this.retry);
    if (this.rows.matches(":active")) {
      this.retry = requestAnimationFrame(() => this.refresh());
      return;
    }
    const {scrollTop, clientHeight} = this.element;
    const first = Math.floor(scrollTop / this.rowHeight);
    const last = Math.min(this.count, Math.ceil((scrollTop + clientHeight) / this.rowHeight));
    const drawn = [];
    for (let index = Math.max(0, first - ROWS_BEYOND); index < Math.min(this.count, last + ROWS_BEYOND); index += 1) {
      const row = this.render(index);
      row.id = `row-${index}`;
      row.dataset.index = index;
      row.classList.toggle("active", index === this.active);
      row.style.top = `${index * this.rowHeight}px`;
      row.style.height = `${this.rowHeight}px`;
      drawn.push(row);
    }
    this.rows.replaceChildren(...drawn);
    if (this.count) {
      this.element.setAttribute("aria-activedescendant", `row-${this.active}`);
    } else {
      this.element.removeAttribute("aria-activedescendant");
    }
    this.onScroll(first, last);
  }

  /** Make a row the active one and scroll it into view. */
  activate(index) {
    this.active = Math.max(0, Math.min(index, this.count - 1));
    const top = this.active * this.rowHeight;
    const {scrollTop, clientHeight} = this.element;
    if (top < scrollTop) {
      this.element.scrollTop = top;
    } else if (top + this.rowHeight > scrollTop + clientHeight) {
      this.element.scrollTop = top + this.rowHeight - clientHeight;
    }
    this.refresh();
  }

  #handleKey(event) {
    const page = Math.max(1, Math.floor(this.element.clientHeight / this.rowHeight) - 1);
    const moves = {ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -this.count, End: this.count};
    if (event.key in moves) {
      this.activate(this.active + moves[event.key]);
    } else if (this.count && (event.key === "Enter" || event.key === " ")) {
      this.onActivate(this.active, event);
    } else {
      this.onKey(event);
      return;
    }
    event.preventDefault();
  }

  #handleClick(event) {
    // If the mouse moves to another row while its button is down, the click's target is not inside any row.
    const row = event.target.closest("[data-index]");
    const top = this.rows.getBoundingClientRect().top;
    const index = row ? Number(row.dataset.index) : Math.floor((event.clientY - top) / this.rowHeight);
    if (index < this.count) {
      this.activate(index);
      this.onActivate(index, event);
    }
  }
}
