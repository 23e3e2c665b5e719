// Shows all leases. TTLs and keys are read only for the visible rows and the selected lease.

import {call, readEach} from "../api.js";
import {counted, element, refreshChildren} from "../dom.js";
import {isTemporary} from "../errors.js";
import {readLocally} from "../keys/reads.js";
import {every} from "../repeat.js";
import {errorView, retryNotice} from "../sign_in.js";
import {VirtualList} from "../virtual_list.js";
import {Lease, REREAD_MS, seconds} from "./lease.js";

const TICK_MS = 1000;

const EMPTY =
  "There are no leases. A lease is a time limit for keys: they are deleted if no client renews it in time.";
const DENIED = "Some leases have keys that you may not read, so there is no list. Open a lease by its ID, or from its key.";

export class LeaseList {
  /** `onSelect(id)` is called when the user selects a lease. `onRefresh()` is called every second. */
  constructor({signal, onSelect, onRefresh}) {
    this.signal = signal;
    this.onRefresh = onRefresh;
    this.leases = [];
    /** The selected lease, or null. It need not be in the list, which a user may be denied. */
    this.selected = null;
    this.inView = [];
    this.loadedAt = -Infinity;
    this.isReading = false;
    this.hasFailed = false;
    this.summary = element("div", {class: "summary", role: "status"});
    /** Has the error of the last read, until all reads succeed again. It concerns the selected lease too. */
    this.problem = element("div", {role: "status", hidden: true});
    this.empty = element("p", {class: "empty", hidden: true}, EMPTY);
    this.list = new VirtualList({
      label: "Leases",
      role: "grid",
      render: (index) => leaseRow(this.leases[index], this.selected),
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

  /** Select a lease. Pass null to clear the selection. */
  select(id) {
    this.selected = id === null ? null : this.leases.find((one) => one.id === id) ?? new Lease(id);
    this.#refresh();
  }

  /** Read the list and the selected lease again. */
  reload() {
    this.loadedAt = -Infinity;
    this.hasFailed = false;
    if (this.selected) {
      this.selected = new Lease(this.selected.id);
    }
    this.#refresh();
  }

  /** Count down until the user leaves the view. */
  start() {
    every(TICK_MS, () => document.hidden || this.#refresh(), this.signal);
  }

  /** Draw the visible rows. This also re-reads stale data. */
  #refresh() {
    this.list.setCount(this.leases.length);
    this.onRefresh();
  }

  async #read() {
    if (this.isReading || this.hasFailed) {
      return;
    }
    this.isReading = true;
    try {
      if (performance.now() - this.loadedAt > REREAD_MS) {
        await this.#load();
      }
      const due = [...new Set([this.selected, ...this.inView])].filter((one) => one?.needsRead);
      await readEach(due, (lease) => lease.read(this.signal).then(() => this.#refresh()));
      this.problem.hidden = true;
    } catch (error) {
      if (!this.signal.aborted) {
        this.#showError(error);
      }
    } finally {
      this.isReading = false;
    }
  }

  /** Read the ids of all leases. A user may list them only with the permission to read the keys of all of them. */
  async #load() {
    const list = () => call("lease/leases", {}, this.signal);
    this.loadedAt = performance.now();
    const {leases = [], isDenied = false} = await readLocally(list, this.signal).catch((error) => {
      if (!error.isPermissionDenied) {
        throw error;
      }
      return {isDenied: true};
    });
    const known = new Map([...this.leases, this.selected].map((one) => [one?.id, one]));
    this.leases = leases.map(({ID}) => known.get(ID) ?? new Lease(ID));
    this.leases.sort((left, right) => (left.name < right.name ? -1 : 1));
    this.empty.hidden = this.leases.length > 0 || isDenied;
    this.summary.textContent = isDenied ? DENIED : counted(this.leases.length, "lease");
    this.#refresh();
  }

  /** Transient errors need no action, because the next tick retries. */
  #showError(error) {
    this.loadedAt = -Infinity;
    this.hasFailed = !isTemporary(error);
    this.problem.hidden = false;
    refreshChildren(this.problem, this.hasFailed ? errorView(error, () => this.reload()) : retryNotice(error, "The leases below may be out of date."));
  }
}

function leaseRow(lease, selected) {
  const isKnown = lease.readAt !== null && !lease.denial;
  const values = isKnown ? [seconds(lease.granted), lease.remaining, lease.keys.length] : ["…", "…", "…"];
  const cells = [lease.name, ...values].map((one) => element("span", {role: "gridcell"}, one.toLocaleString("en")));
  return element("div", {class: "row cells lease", role: "row", "aria-selected": String(lease.id === selected?.id)}, cells);
}
