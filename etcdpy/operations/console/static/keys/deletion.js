// Deletes a key or a prefix, unless it was written after the user saw it.
//
// Each function returns the outcome of `confirmChange`.

import {call, change, encodeBytes, prefixRange} from "../api.js";
import {keyLabel} from "../bytes.js";
import {confirmChange} from "../dialog.js";
import {counted, element} from "../dom.js";
import {notify} from "../notices.js";
import {changeIfUnchanged} from "./changes.js";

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

/** Delete all keys under a prefix. The user must type the prefix to confirm, and again if a key is written meanwhile. */
export async function deletePrefix(prefix) {
  const range = prefixRange(prefix);
  const counting = {...range, count_only: true};
  let {header, count} = await call("kv/range", counting);
  let conflict = null;
  while (count) {
    let isDeleted = false;
    const outcome = await confirmChange({
      title: `Delete ${counted(Number(count), "key")}?`,
      content: [
        conflict && element("p", {class: "error", role: "alert"}, conflictText(conflict)),
        element("p", {}, prefix ? `All keys that start with ${keyLabel(prefix)} will be deleted.` : "All keys will be deleted."),
        // Without this, a prefix that programs keep writing could never be deleted.
        conflict && element("label", {}, element("input", {type: "checkbox", name: "isForced"}), " Also delete keys that are written from now on"),
      ],
      submitLabel: "Delete",
      typed: prefix ? keyLabel(prefix) : "all keys",
      action: async ({isForced}) => {
        const isUnchanged = {...range, target: "MOD", result: "LESS", mod_revision: String(BigInt(header.revision) + 1n)};
        const response = await change("kv/txn", {
          compare: isForced ? [] : [isUnchanged],
          success: [{request_delete_range: range}],
          failure: [{request_range: counting}],
        });
        const [{response_delete_range: deletion, response_range: found}] = response.responses;
        isDeleted = Boolean(response.succeeded);
        [header, count] = [response.header, found?.count];
        return isDeleted && (deletion.deleted ? `Deleted ${counted(Number(deletion.deleted), "key")}.` : "The keys were already deleted.");
      },
    });
    if (isDeleted || !outcome?.isDone) {
      return outcome ?? conflict;
    }
    conflict = outcome;
  }
  notify("There are no such keys.");
  return {isDone: true, isUnknown: false};
}

function conflictText({isUnknown}) {
  return `Keys were added or changed meanwhile. ${isUnknown ? "Your earlier attempt may have been applied before that." : "Nothing was deleted."}`;
}
