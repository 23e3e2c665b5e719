// Reviews and saves a value. Each change is a transaction that fails if the key has changed since it was shown.

import {call, change, encodeBytes} from "../api.js";
import {keyLabel} from "../bytes.js";
import {confirmChange} from "../dialog.js";
import {counted, element} from "../dom.js";
import {leaseName} from "../leases/lease.js";
import {comparison} from "./comparison.js";
import {jsonFault} from "./formats.js";
import {readRange} from "./reads.js";

const NO_LEASE = "0";

/** Return the KeyValue of a key, with a byte string as value, or null. */
export async function readKey(key, revision, signal) {
  const {kvs = []} = await readRange({key: encodeBytes(key), revision: revision || "0"}, signal);
  return kvs.length ? decodeKeyValue(kvs[0]) : null;
}

/** Convert a KeyValue from the gateway: decode its byte strings, and fill in an omitted value or lease. */
function decodeKeyValue({key, value = "", lease = NO_LEASE, ...rest}) {
  return {...rest, key: atob(key), value: atob(value), lease};
}

/**
 * Show all that will change, and save a value when the user confirms. Returns an outcome like `confirmChange`.
 *
 * `current` is the KeyValue that the user last saw, or null. If the key has changed in the meantime, nothing is
 * written, and another dialog offers to overwrite it. `conflict` is a reason to start with that dialog.
 * `source` is the KeyValue from which the value comes. With `ttl`, the key gets a new lease of that many seconds.
 * `isUnknown` says that an earlier attempt may have been applied.
 */
export async function saveValue({key, current, value, ttl = 0, source = current, conflict = null, isUnknown = false}) {
  let wasAttempted = false;
  for (;;) {
    let isSaved = false;
    const outcome = await confirmChange({
      ...review({key, current, value, ttl, source, conflict}),
      action: async (_, attempts) => {
        const {succeeded, found} = await (ttl ? putWithLease(key, current, value, ttl) : put(key, current, value));
        isUnknown ||= attempts.isUnknown;
        isSaved = succeeded || (found?.value === value && !ttl && found.lease === (current?.lease ?? NO_LEASE));
        current = found;
        return isSaved && (succeeded ? "Saved." : "The key already has this value.");
      },
    });
    wasAttempted ||= outcome !== null;
    if (isSaved || !outcome?.isDone) {
      return wasAttempted ? {isDone: isSaved, isUnknown: isUnknown || Boolean(outcome?.isUnknown)} : null;
    }
    const result = isUnknown ? "Your earlier attempt may have been applied before that." : "Nothing was saved.";
    conflict = `The key ${current ? "has changed" : "was deleted"} meanwhile. ${result}`;
  }
}

/** Return the options of the dialog that shows a change. */
function review({key, current, value, ttl, source, conflict}) {
  const fault = jsonFault(key, current?.value ?? "", value);
  const lease = describeLease(current, ttl, source);
  const overwrite = current ? "Overwrite" : "Recreate";
  return {
    title: `${conflict ? overwrite : "Save"} ${keyLabel(key)}?`,
    content: [
      conflict && element("p", {class: "error", role: "alert"}, conflict),
      fault && element("p", {class: "notice", role: "alert"}, `The new value is not valid JSON: ${fault}`),
      comparison(current?.value ?? null, value, [current ? `Revision ${current.mod_revision}` : "No key", "New value"]),
      lease && element("p", {class: "notice warning"}, lease),
    ],
    submitLabel: conflict ? overwrite : fault ? "Save anyway" : "Save",
    kind: conflict ? "danger apart" : fault ? "danger" : "primary",
    isWide: true,
  };
}

/** Say when the saved key will expire. Return "" if no lease is involved. */
function describeLease(current, ttl, source) {
  const [kept, former] = [current, source].map((one) => one?.lease ?? NO_LEASE);
  if (ttl) {
    const replaced = kept === NO_LEASE ? "" : ` It leaves its lease ${leaseName(kept)}.`;
    return `The key will be deleted after ${counted(ttl, "second")}.${replaced}`;
  }
  if (kept !== NO_LEASE) {
    return `The key keeps the lease ${leaseName(kept)}, and will be deleted when that ends.`;
  }
  return former === NO_LEASE ? "" : `The key had the lease ${leaseName(former)}. It will have none, and will never expire.`;
}

function put(key, current, value) {
  const request = {key: encodeBytes(key), value: encodeBytes(value), ignore_lease: current !== null};
  return changeIfUnchanged(key, current, {request_put: request});
}

/** Put a key with a new lease. If the result is unknown, the key may have the lease, which is then left to expire. */
async function putWithLease(key, current, value, ttl) {
  const {ID: lease} = await change("lease/grant", {TTL: String(ttl)});
  // An unused lease is harmless, so a failure to revoke it must not replace the result.
  const revoke = () => call("lease/revoke", {ID: lease}).catch(() => {});
  try {
    const saved = await changeIfUnchanged(key, current, {request_put: {key: encodeBytes(key), value: encodeBytes(value), lease}});
    if (!saved.succeeded) {
      await revoke();
    }
    return saved;
  } catch (error) {
    if (error.isRefusal && !error.needsSignIn) {
      await revoke();
    }
    throw error;
  }
}

/** Run an operation if the key is still `current`. Otherwise `found` is its KeyValue, or null. */
export async function changeIfUnchanged(key, current, operation) {
  const encoded = encodeBytes(key);
  const {succeeded = false, responses} = await change("kv/txn", {
    compare: [{key: encoded, target: "MOD", result: "EQUAL", mod_revision: current?.mod_revision ?? "0"}],
    success: [operation],
    failure: [{request_range: {key: encoded}}],
  });
  const [found] = responses[0].response_range?.kvs ?? [];
  return {succeeded, found: found ? decodeKeyValue(found) : null};
}
