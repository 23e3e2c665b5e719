// A lease, with its remaining time and its keys.

import {call} from "../api.js";

/** Return the name of a lease, as etcdctl shows it. `id` is a decimal string. */
export function leaseName(id) {
  return BigInt(id).toString(16).padStart(16, "0");
}

export class Lease {
  /** Only the id is known before the first `read`. */
  constructor(id) {
    this.id = id;
    this.name = leaseName(id);
    this.readAt = null;
    this.granted = null;
    this.expiresAt = 0;
    this.keys = [];
  }

  /** Read the lease's TTLs and keys. */
  async read(signal) {
    const {TTL = "0", grantedTTL = "0", keys = []} = await call("lease/timetolive", {ID: this.id, keys: true}, signal);
    this.readAt = performance.now();
    this.granted = Number(grantedTTL);
    this.expiresAt = this.readAt + 1000 * Number(TTL);
    this.keys = keys.map(atob);
  }

  /** Whole seconds until the lease expires. */
  get remaining() {
    return Math.max(0, Math.ceil((this.expiresAt - performance.now()) / 1000));
  }
}

/** Return a duration as text. */
export function seconds(number) {
  return `${number.toLocaleString("en")} s`;
}
