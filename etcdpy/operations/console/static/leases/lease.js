// A lease, with its remaining time and its keys.

import {call} from "../api.js";

/** etcd's limit. */
export const TTL_S_MAX = 9_000_000_000;
/** Leases are re-read at this interval, because clients renew them and create new ones. */
export const REREAD_MS = 5000;
// A short lease is re-read sooner, before its countdown ends.
const REREAD_MS_MIN = 500;

/** Return the name of a lease, as etcdctl shows it. `id` is a decimal string. */
export function leaseName(id) {
  const digits = BigInt(id).toString(16);
  return digits.startsWith("-") ? `-${digits.slice(1).padStart(15, "0")}` : digits.padStart(16, "0");
}

/** Return the decimal id of a lease with this name, or null if the text is no name. */
function parseLeaseName(text) {
  const [, sign, digits] = /^(-?)(?:0x)?([0-9a-f]{1,16})$/i.exec(text.trim()) ?? [];
  return digits ? checkedId(`${sign}${BigInt(`0x${digits}`)}`) : null;
}

/** Like `parseLeaseName`, for an address. Links have the decimal id, which has no letter and no leading zero. */
export function parseLeaseParameter(text) {
  return (/^-?[1-9]\d*$/.test(text) ? checkedId(text) : null) ?? parseLeaseName(text);
}

/** Like `parseLeaseName`, for a typed name or decimal id. Digits that can be both are a name, unless only the id is in `leases`. */
export function parseTypedLease(text, leases) {
  const ids = [parseLeaseName(text), parseLeaseParameter(text.trim())].filter(Boolean);
  return ids.find((id) => leases.some((lease) => lease.id === id)) ?? ids[0] ?? null;
}

function checkedId(id) {
  return BigInt.asIntN(64, BigInt(id)) === BigInt(id) ? id : null;
}

export class Lease {
  /** Only the id is known before the first `read`. */
  constructor(id) {
    this.id = id;
    this.name = leaseName(id);
    this.readAt = null;
    this.granted = null;
    this.hasEnded = false;
    this.expiresAt = 0;
    this.keys = [];
    /** The error of the last read, if the user may not read all keys of the lease. */
    this.denial = null;
  }

  /** Read the lease's TTLs and keys. */
  async read(signal) {
    try {
      const {TTL = "0", grantedTTL = "0", keys = []} = await call("lease/timetolive", {ID: this.id, keys: true}, signal);
      // etcd also reports a negative TTL for an expired lease that is not revoked yet, but that still has its granted TTL.
      this.hasEnded = grantedTTL === "0";
      this.granted = Number(grantedTTL);
      this.expiresAt = performance.now() + 1000 * Number(TTL);
      this.keys = keys.map(atob).sort();
      this.denial = null;
    } catch (error) {
      if (!error.isPermissionDenied) {
        throw error;
      }
      [this.keys, this.denial] = [[], error];
    }
    this.readAt = performance.now();
  }

  get needsRead() {
    const intervalMs = this.hasEnded || this.denial ? REREAD_MS : (this.expiresAt - this.readAt) / 2;
    return this.readAt === null || performance.now() - this.readAt > Math.max(REREAD_MS_MIN, Math.min(intervalMs, REREAD_MS));
  }

  /** The time until the lease expires, as text. The member rounds it down to whole seconds. */
  get remaining() {
    const left = Math.ceil((this.expiresAt - performance.now()) / 1000);
    return this.hasEnded ? "ended" : left > 0 ? seconds(left) : "< 1 s";
  }
}

/** Return a duration as text. */
export function seconds(number) {
  return `${number.toLocaleString("en")} s`;
}
