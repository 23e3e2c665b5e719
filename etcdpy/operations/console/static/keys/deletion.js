// Deletes a key or a prefix, unless it was written after the user saw it.
//
// Each function returns the outcome of `confirmChange`.

import {call, change, encodeBytes, prefixRange} from "../api.js";
import {keyLabel} from "../bytes.js";
import {confirmChange} from "../dialog.js";
import {counted, element} from "../dom.js";
import {reloadView} from "../location.js";
import {notify} from "../notices.js";
import {changeIfUnchanged} from "./changes.js";

const KEYS_NAMED_MAX = 10;

/** Delete a key after a confirmation. */
export function deleteKey(current) {
  return confirmChange({
    title: `Delete ${keyLabel(current.key)}?`,
    content: element("p", {}, "Its versions stay in the history until the next compaction."),
    submitLabel: "Delete",
    action: async () => {
      const {succeeded, found} = await changeIfUnchanged(current.key, current, {request_delete_range: {key: encodeBytes(current.key)}});
      if (found) {
        throw new Error("The key has changed meanwhile. Nothing was deleted.");
      }
      return succeeded ? "Deleted." : "The key was already deleted.";
    },
  });
}

/**
 * Delete all keys under a prefix. The user must type the prefix to confirm, and again if a key is written meanwhile.
 *
 * `listedAt` is the revision of the list that the user has seen. Keys that were written later are named.
 */
export async function deletePrefix(prefix, listedAt) {
  const range = prefixRange(prefix);
  const next = (revision) => String(BigInt(revision) + 1n);
  // The count of a response includes the keys that the filter leaves out.
  const writtenAfter = (revision) => ({...range, keys_only: true, min_mod_revision: next(revision), limit: KEYS_NAMED_MAX});
  let found = await call("kv/range", writtenAfter(listedAt));
  let {revision} = found.header;
  let conflict = null;
  while (found.count) {
    let isDeleted = false;
    const outcome = await confirmChange({
      title: `Delete ${counted(Number(found.count), "key")}?`,
      content: [
        element("p", {}, prefix ? `All keys that start with ${keyLabel(prefix)} will be deleted.` : "All keys will be deleted."),
        (conflict || found.kvs) && unseenKeys(found, conflict),
      ],
      submitLabel: "Delete",
      typed: prefix ? keyLabel(prefix) : "all keys",
      action: async ({isForced}) => {
        const isUnchanged = {...range, target: "MOD", result: "LESS", mod_revision: next(revision)};
        const response = await change("kv/txn", {
          compare: isForced ? [] : [isUnchanged],
          success: [{request_delete_range: range}],
          failure: [{request_range: writtenAfter(revision)}],
        });
        const [{response_delete_range: deletion, response_range: written}] = response.responses;
        isDeleted = Boolean(response.succeeded);
        found = written;
        revision = response.header.revision;
        return isDeleted && (deletion.deleted ? `Deleted ${counted(Number(deletion.deleted), "key")}.` : "The keys were already deleted.");
      },
    });
    if (isDeleted || !outcome?.isDone) {
      return outcome ?? conflict;
    }
    conflict = outcome;
  }
  notify("There are no such keys.");
  reloadView();
  return {isDone: true, isUnknown: false};
}

/** Name the keys that were written after the user saw the list, or after the dialog whose outcome is `conflict`. */
function unseenKeys({kvs = [], more = false}, conflict) {
  const result = conflict?.isUnknown ? "Your earlier attempt may have been applied before that." : "Nothing was deleted.";
  const text = conflict ? `Keys were added or changed meanwhile. ${result}` : "These keys are not in the list, or have changed since it was read:";
  const checkbox = (label, properties) => element("label", {}, element("input", {type: "checkbox", ...properties}), ` ${label}`);
  return [
    element("p", {class: "error", role: "alert"}, text),
    element("ul", {class: "name"}, kvs.map(({key}) => element("li", {}, keyLabel(atob(key))))),
    more && element("p", {class: "hint"}, "… and more."),
    // Without `isForced`, a prefix that programs keep writing could never be deleted.
    conflict ? checkbox("Also delete keys that are written from now on", {name: "isForced"}) : checkbox("Delete them too", {required: true}),
  ];
}
