// Reads the state of all members.

import {call, callMember, change} from "../api.js";
import {nameLabel} from "../bytes.js";

const TIMEOUT_MS = 5000;
const ALARM = /^memberID:(\d+)\s+alarm:(\w+)/;

/** The members, as seen by the one that serves this page. */
export class Cluster {
  /** `onChange` is called after each response. */
  constructor(onChange, signal) {
    this.members = [];
    this.servingId = null;
    /** By member ID: `status` and `durationMs`, or `error`. */
    this.reports = new Map();
    this.onChange = onChange;
    this.signal = signal;
  }

  /** Read the list of members and the status of each. Rejects if the list cannot be read. */
  async refresh() {
    const {header, members} = await call("cluster/member/list", {}, this.signal, TIMEOUT_MS);
    this.servingId = header.member_id;
    // Members that have not started yet have no name.
    this.members = members.sort((a, b) => !a.name - !b.name || a.name?.localeCompare(b.name, "en", {numeric: true}));
    this.onChange();
    await Promise.all(members.map(({ID}) => this.#refreshMember(ID)));
  }

  async #refreshMember(id) {
    try {
      const {response, durationMs} = await this.callMember(id, "maintenance/status", {}, this.signal, TIMEOUT_MS);
      this.reports.set(id, {status: response, durationMs});
    } catch (error) {
      if (this.signal.aborted || error.needsSignIn) {
        throw error;
      }
      this.reports.set(id, {error});
    }
    this.onChange();
  }

  /** Call a method that changes something on any member. `options` are those of `change` in api.js. */
  changeMember(id, method, request, options) {
    return change(method, request, {...options, memberId: id === this.servingId ? null : id});
  }

  /** Call a method that changes nothing on any member. Returns the same result as `callMember` in api.js. */
  async callMember(id, method, request = {}, signal = undefined, timeoutMs = undefined) {
    if (id !== this.servingId) {
      return callMember(id, method, request, signal, timeoutMs);
    }
    performance.clearResourceTimings();
    const response = await call(method, request, signal, timeoutMs);
    // Unlike timing the call, Resource Timing excludes the time that the request waits for a connection.
    const timing = performance.getEntriesByType("resource").find(({name}) => name.endsWith(`/v3/${method}`));
    return {response, durationMs: timing ? timing.responseStart - timing.requestStart : null};
  }

  /** Return the status of a member, or undefined if it has not responded. */
  status(id) {
    return this.reports.get(id)?.status;
  }

  /** Return the name of a member, or its ID if it has not started yet. */
  name(id) {
    return nameLabel(this.members.find((one) => one.ID === id)?.name ?? "") || BigInt(id).toString(16);
  }

  /** The leader's ID according to the member with the highest term, or null. */
  get leaderId() {
    const statuses = this.members.map(({ID}) => this.status(ID)).filter((one) => one?.leader);
    statuses.sort((a, b) => Number(b.raftTerm) - Number(a.raftTerm));
    return statuses[0]?.leader ?? null;
  }

  /** The alarms of all members, as `memberId` and `type`. Every member reports all alarms. */
  get alarms() {
    const texts = this.members.flatMap(({ID}) => this.status(ID)?.errors ?? []);
    // The whitespace in etcd's alarm messages varies.
    const alarms = texts.map((text) => ALARM.exec(text)).filter(Boolean);
    const unique = new Map(alarms.map(([, memberId, type]) => [`${memberId} ${type}`, {memberId, type}]));
    return [...unique.values()];
  }
}

/** Return the errors of a status that are not alarms. */
export function otherErrors(status) {
  return (status.errors ?? []).filter((text) => !ALARM.test(text));
}
