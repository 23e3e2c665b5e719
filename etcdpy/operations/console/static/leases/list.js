// Shows all leases. TTLs and keys are read only for the visible rows and the selected lease.

import {READS_MAX, call, isTemporary} from "../api.js";
import {counted, element, replaceChildren} from "../dom.js";
import {errorView} from "../sign_in.js";
import {VirtualList} from "../virtual_list.js";
import {Lease, seconds} from "./lease.js";

const TICK_MS = 1000;
// Leases are re-read at this interval, because clients renew them and create new ones.
const REREAD_MS = 5000;

const EMPTY =
  "There are no leases. A lease is a time limit for keys: they are deleted if no client renews it in time.";

export class LeaseList {
  /** `onSelect(id)` is called when the user selects a lease. `onRefresh()` is called every second. */
  constructor({signal, onSelect, onRefresh}) {
    this.signal = signal;
    this.onRefresh = onRefresh;
    this.leases = [];
    this.selectedId = "";
    this.inView = [];
    this.loadedAt = 0;
    this.isReading = false;
    this.summary = element("div", {class: "summary", role: "status"});
    this.empty = element("p", {class: "empty"}, EMPTY);
    this.list = new VirtualList({
      label: "Leases",
      role: "grid",
      render: (index) => leaseRow(this.leases[index], this.selectedId),
      onActivate: (index) => onSelect(this.leases[index].id),
      onScroll: (first, last) => {
        this.inView = this.leases.slice(first, last);
        this.#read();
      },
    });
    const headings = ["Lease", "Granted", "Remaining", "Keys"].map((one) => element("span", {}, one));
    this.element = element(
      "div",
      {class: "key-list"},
      this.summary,
      element("div", {class: "cells lease headings", "aria-hidden": "true"}, headings),
      this.empty,
      this.list.element,
    );
  }

  /** Select a lease. Pass "" to clear the selection. */
  select(id) {
    this.selectedId = id;
    this.#refresh();
  }

  /** Return the selected lease, undefined if it does not exist. */
  get selected() {
    return this.leases.find((one) => one.id === this.selectedId);
  }

  /** Read the ids of all leases. */
  async load() {
    const {leases = []} = await call("lease/leases", {}, this.signal);
    const known = new Map(this.leases.map((one) => [one.id, one]));
    this.leases = leases.map(({ID}) => known.get(ID) ?? new Lease(ID));
    this.leases.sort((left, right) => (left.name < right.name ? -1 : 1));
    this.loadedAt = performance.now();
    this.empty.hidden = this.leases.length > 0;
    this.summary.textContent = counted(this.leases.length, "lease");
    this.#refresh();
  }

  /** Count down until the user leaves the view. */
  start() {
    const timer = setInterval(() => document.hidden || this.#refresh(), TICK_MS);
    this.signal.addEventListener("abort", () => clearInterval(timer));
  }

  /** Draw the visible rows. This also re-reads stale data. */
  #refresh() {
    this.list.setCount(this.leases.length);
    this.onRefresh();
  }

  async #read() {
    if (this.isReading) {
      return;
    }
    this.isReading = true;
    try {
      if (isOld(this.loadedAt)) {
        await this.load();
      }
      for (let due = this.#due(); due.length; due = this.#due()) {
        await Promise.all(due.map((one) => one.read(this.signal)));
        this.#refresh();
      }
      this.isReading = false;
    } catch (error) {
      if (!this.signal.aborted) {
        this.#showError(error);
      }
    }
  }

  #due() {
    const shown = new Set([this.selected, ...this.inView]);
    return [...shown].filter((one) => one && isOld(one.readAt)).slice(0, READS_MAX);
  }

  /** Transient errors need no action, because the next tick retries. */
  #showError(error) {
    this.isReading = !isTemporary(error);
    const retry = () => {
      this.isReading = false;
      this.#read();
    };
    replaceChildren(this.summary, this.isReading ? errorView(error, retry) : `Trying again: ${error.message}`);
  }
}

function isOld(readAt) {
  return readAt === null || performance.now() - readAt > REREAD_MS;
}

function leaseRow(lease, selectedId) {
  const values = lease.readAt === null ? ["…", "…", "…"] : [seconds(lease.granted), seconds(lease.remaining), lease.keys.length];
  const cells = [lease.name, ...values].map((one) => element("span", {role: "gridcell"}, one.toLocaleString("en")));
  return element("div", {class: "row cells lease", role: "row", "aria-selected": String(lease.id === selectedId)}, cells);
}
