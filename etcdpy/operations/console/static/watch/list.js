// Shows the latest events, newest first.

import {containing, keyLabel} from "../bytes.js";
import {button, counted, element} from "../dom.js";
import {link, navigate} from "../location.js";
import {every} from "../repeat.js";
import {ROW_HEIGHT, VirtualList} from "../virtual_list.js";
import {shorten} from "./events.js";

const EVENTS_MAX = 50_000;
// The filter searches whole values, so they are kept. Their size also limits the number of events.
const BYTES_MAX = 64_000_000;
const DRAW_MS = 100;
// On narrow pages, each event has two lines.
const NARROW = window.matchMedia("(max-width: 760px)");
const NARROW_ROW_HEIGHT = 50;
const TIME = new Intl.DateTimeFormat("en-GB", {timeStyle: "medium"});

export class EventList {
  /** `state` is an element that is shown above the list. */
  constructor(state, signal) {
    // Each list is ordered oldest first. An item with `gap` is no event, but marks where some are missing.
    this.events = [];
    this.matching = [];
    this.arrived = [];
    this.arrivedCount = 0;
    this.arrivedBytes = 0;
    this.total = 0;
    this.gaps = 0;
    /** Tests whether bytes match, or null. */
    this.filter = null;
    this.isPaused = false;
    this.summary = element("span");
    this.pause = button("Pause", () => this.#togglePause());
    this.empty = element("p", {class: "empty"});
    this.list = new VirtualList({
      label: "Events, newest first",
      role: "grid",
      render: (index) => eventRow(this.matching.at(-1 - index)),
      onActivate: (index, event) => {
        const {key} = this.matching.at(-1 - index);
        if (key && event.type === "keydown") {
          navigate("keys", {key});
        }
      },
    });
    const buttons = element("span", {class: "toolbar"}, this.pause, button("Clear", () => this.clear()));
    const headings = element(
      "div",
      {class: "cells event headings", "aria-hidden": "true"},
      ["Time", "Type", "Revision", "Key", "Value"].map((one) => element("span", {}, one)),
    );
    this.element = element(
      "section",
      {class: "list key-list", "aria-label": "Events"},
      element("div", {class: "summary"}, state, this.summary, buttons),
      headings,
      this.empty,
      this.list.element,
    );
    NARROW.addEventListener("change", () => this.#show(), {signal});
    every(DRAW_MS, () => this.#draw(), signal);
  }

  /** All events, including those that are not drawn yet. */
  get all() {
    return this.events.concat(this.arrived);
  }

  /** Add events. They are drawn after a short delay or, if the list is paused, when the user resumes it. */
  add(events) {
    for (const one of events) {
      this.arrived.push(one);
      this.arrivedBytes += sizeOf(one);
    }
    this.arrivedCount += events.length;
    if (this.arrived.length > 2 * EVENTS_MAX || this.arrivedBytes > BYTES_MAX) {
      [this.arrived, this.arrivedBytes] = [latest(this.arrived), 0];
    }
  }

  /** Remove all events. */
  clear() {
    [this.events, this.arrived, this.arrivedCount, this.arrivedBytes, this.total] = [[], [], 0, 0, 0];
    this.#show();
  }

  /** Show only events whose key or value contains a byte string, ignoring case. */
  setFilter(wanted) {
    this.filter = wanted ? containing(wanted) : null;
    this.#show();
  }

  #togglePause() {
    this.isPaused = !this.isPaused;
    this.pause.textContent = this.isPaused ? "Resume" : "Pause";
    this.#draw();
  }

  /** Move the events that have arrived into the list. */
  #draw() {
    const {element: view, rowHeight} = this.list;
    // While a mouse button is down, new events would scroll its row away.
    if (!this.arrivedCount || this.isPaused || view.matches(":active")) {
      this.#summarize();
      return;
    }
    const added = this.#select(this.arrived).length;
    this.events = latest(this.all);
    this.total += this.arrivedCount;
    [this.arrived, this.arrivedCount, this.arrivedBytes] = [[], 0, 0];
    this.list.active += this.list.active && added;
    this.#show();
    // If scrolled to the top, show the newest events. Otherwise keep the visible rows in place.
    view.scrollTop += view.scrollTop && added * rowHeight;
  }

  #show() {
    this.matching = this.#select(this.events);
    this.gaps = this.matching.filter(({gap}) => gap).length;
    this.list.rowHeight = NARROW.matches ? NARROW_ROW_HEIGHT : ROW_HEIGHT;
    this.list.setCount(this.matching.length);
    this.empty.hidden = this.matching.length > 0;
    this.empty.textContent = this.events.length ? "No event contains this text." : "Changes of keys appear here as they happen.";
    this.#summarize();
  }

  /** Return the events that match. Each one is searched once for a filter, and not at every redraw. */
  #select(events) {
    const {filter} = this;
    if (!filter) {
      return events;
    }
    for (const one of events.filter(({testedWith}) => testedWith !== filter)) {
      [one.testedWith, one.isMatch] = [filter, filter(one.key) || filter(one.value)];
    }
    return events.filter(({isMatch, gap}) => isMatch || gap);
  }

  #summarize() {
    const kept = counted(this.events.length - this.gaps, "event");
    const parts = [
      this.filter ? `${(this.matching.length - this.gaps).toLocaleString("en")} of ${kept}` : kept,
      this.total > this.events.length && `the latest of ${this.total.toLocaleString("en")}`,
      this.isPaused && `paused, ${this.arrivedCount.toLocaleString("en")} more have arrived`,
    ];
    this.summary.textContent = parts.filter(Boolean).join(", ");
  }
}

/** Return the end of a list of events that is within the limits. */
function latest(events) {
  let [start, bytes] = [events.length, 0];
  while (start > Math.max(0, events.length - EVENTS_MAX) && bytes < BYTES_MAX) {
    start -= 1;
    bytes += sizeOf(events[start]);
  }
  return events.slice(start);
}

function sizeOf({key, value}) {
  return key.length + value.length;
}

function eventRow({type, key, value, revision, time, gap}) {
  const cell = (name, ...content) => element("span", {class: name, role: "gridcell"}, ...content);
  if (gap) {
    return element("div", {class: "row gap", role: "row"}, cell("content", gap));
  }
  // The list has the focus, and Enter opens the key of the active row.
  const open = (text, parameters, label) => {
    return element("a", {href: link("keys", {key, ...parameters}), tabindex: "-1", "aria-label": label}, text);
  };
  return element(
    "div",
    {class: `row cells event ${type.toLowerCase()}`, role: "row"},
    cell("time", time ? TIME.format(time) : "earlier"),
    cell("type", type),
    cell("revision", open(revision, {revision}, `Revision ${revision}`)),
    cell("name", open(keyLabel(key))),
    cell("content", shorten(value)),
  );
}
