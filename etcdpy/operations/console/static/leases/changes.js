// Grants and revokes leases. Each function returns the outcome of `confirmChange`.

import {change} from "../api.js";
import {keyLabel} from "../bytes.js";
import {confirmChange} from "../dialog.js";
import {counted, element, numberField} from "../dom.js";
import {navigate, reloadView} from "../location.js";
import {notify} from "../notices.js";
import {Lease, TTL_S_MAX, leaseName, seconds} from "./lease.js";

const KEYS_NAMED_MAX = 10;

export function grantLease() {
  return confirmChange({
    title: "New lease",
    content: numberField("Seconds until it expires", {name: "ttl", max: TTL_S_MAX, value: "60", required: true}),
    submitLabel: "Create",
    kind: "primary",
    action: async ({ttl}) => {
      const {ID: id, TTL: granted} = await change("lease/grant", {TTL: ttl});
      navigate("leases", {id});
      return `Created a lease of ${seconds(Number(granted))}.`;
    },
  });
}

/** Revoke a lease. etcd has no conditional revocation, so the keys are read once more right before it. */
export async function revokeLease(id) {
  const keys = await readKeys(id);
  if (keys === null) {
    notify("The lease has already ended.");
    reloadView();
    return {isDone: true, isUnknown: false};
  }
  return confirmChange({
    title: `Revoke lease ${leaseName(id)}?`,
    content: [
      element("p", {}, `This deletes ${counted(keys.length, "key")}.`),
      keys.length > 0 && element("ul", {class: "name"}, keys.slice(0, KEYS_NAMED_MAX).map((key) => element("li", {}, keyLabel(key)))),
      keys.length > KEYS_NAMED_MAX && element("p", {class: "hint"}, `… and ${counted(keys.length - KEYS_NAMED_MAX, "more key")}.`),
    ],
    submitLabel: "Revoke",
    shown: keys,
    reread: () => readKeys(id),
    action: async () => {
      await change("lease/revoke", {ID: id});
      return "Revoked.";
    },
  });
}

/** Return the keys of a lease, or null if it has ended. */
async function readKeys(id) {
  const lease = new Lease(id);
  await lease.read();
  if (lease.denial) {
    throw lease.denial;
  }
  return lease.hasEnded ? null : lease.keys;
}
