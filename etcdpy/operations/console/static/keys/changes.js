// Changes keys. Each change is a transaction that fails if the key has changed since it was read.

import {call, encodeBytes, prefixRange} from "../api.js";
import {fromHex, fromLabel, fromText, keyLabel, toEditableText, toHex} from "../bytes.js";
import {confirmAction, openDialog} from "../dialog.js";
import {counted, element, field, labelled, notify} from "../dom.js";
import {comparison} from "./comparison.js";
import {jsonFault} from "./formats.js";
import {restoreLineEnds} from "./line_ends.js";
import {readRange} from "./reads.js";

// etcd's limit.
const TTL_S_MAX = 9_000_000_000;

/** Return the KeyValue of a key, with a byte string as value, or null. */
export async function readKey(key, revision, signal) {
  const {kvs = []} = await readRange({key: encodeBytes(key), revision: revision || "0"}, signal);
  return kvs.length ? decodeKeyValue(kvs[0]) : null;
}

/** Convert a KeyValue from the gateway: decode its byte strings, and fill in an omitted value or lease. */
function decodeKeyValue({key, value = "", lease = "0", ...rest}) {
  return {...rest, key: atob(key), value: atob(value), lease};
}

/** Let the user edit a value and save it. Returns whether it was saved. */
export async function editValue(current) {
  const text = toEditableText(current.value);
  const area = element("textarea", {
    rows: "16",
    spellcheck: "false",
    "aria-label": text === null ? "Value as hex digits" : "Value",
    value: text ?? toDigits(current.value),
  });
  const key = await editAndSave(current, {
    title: `Edit ${keyLabel(current.key)}`,
    content: [text === null && element("p", {class: "hint"}, "This value is not text. Edit its bytes as hex digits."), area],
    submit: () => ({
      key: current.key,
      value: text === null ? fromDigits(area.value) : fromText(restoreLineEnds(text, area.value)),
    }),
  });
  return key !== null;
}

/** Prompt for a new key and its value. Returns the key, or null if none was created. */
export async function createKey(prefix) {
  const area = element("textarea", {rows: "8", spellcheck: "false", "aria-label": "Value"});
  return editAndSave(null, {
    title: "New key",
    content: [
      field("Key", {name: "key", value: keyLabel(prefix), required: true, autocomplete: "off", spellcheck: "false"}),
      labelled("Value", area),
      field("TTL in seconds", {name: "ttl", type: "number", min: "1", max: TTL_S_MAX, placeholder: "never expires"}),
    ],
    submit: (fields) => ({key: fromLabel(fields.key), value: fromText(area.value), ttl: Number(fields.ttl)}),
  });
}

/**
 * Show a dialog whose result is `{key, value, ttl}`, then the review. Returns the saved key, or null.
 *
 * Cancelling the review leads back to the dialog, whose fields still have what was typed.
 * Typed text is discarded only after a confirmation.
 */
async function editAndSave(current, editor) {
  const inputs = [...element("div", {}, editor.content).querySelectorAll("input, textarea")];
  const initial = inputs.map((one) => one.value);
  const isEdited = () => inputs.some((one, index) => one.value !== initial[index]);
  const askBeforeLeaving = (event) => isEdited() && event.preventDefault();
  window.addEventListener("beforeunload", askBeforeLeaving);
  try {
    for (;;) {
      const edited = await openDialog({...editor, submitLabel: "Review", isWide: true});
      if (edited === undefined) {
        // Ask after the dialog has closed, because browsers do not let a page block a repeated Escape.
        if (!isEdited() || (await confirmDiscarding())) {
          return null;
        }
      } else if (await saveValue(edited.key, current, edited.value, edited.ttl)) {
        return edited.key;
      }
    }
  } finally {
    window.removeEventListener("beforeunload", askBeforeLeaving);
  }
}

function confirmDiscarding() {
  return openDialog({
    title: "Discard your changes?",
    content: element("p", {}, "What you have typed is not saved."),
    submitLabel: "Discard",
    cancelLabel: "Keep editing",
    isDangerous: true,
    submit: () => true,
  });
}

/**
 * Show the difference and save a value when the user confirms. Returns whether it was saved.
 *
 * `current` is the KeyValue that the user last saw, or null. If the key has changed in the meantime, nothing is
 * written, and the diff against its new value is shown. With `ttl`, the key gets a new lease of that many seconds.
 */
export async function saveValue(key, current, value, ttl = 0) {
  let hasChanged = false;
  for (;;) {
    const fault = jsonFault(key, current?.value ?? "", value);
    const saved = await openDialog({
      title: `Save ${keyLabel(key)}?`,
      content: [
        hasChanged && element("p", {class: "error", role: "alert"}, "The key has changed meanwhile. Nothing was saved."),
        fault && element("p", {class: "notice", role: "alert"}, `The new value is not valid JSON: ${fault}`),
        comparison(current?.value ?? null, value, [current ? `Revision ${current.mod_revision}` : "No key", "New value"]),
        ttl > 0 && element("p", {}, `The key will be deleted after ${counted(ttl, "second")}.`),
      ],
      submitLabel: "Save",
      submit: () => (ttl ? putWithLease(key, current, value, ttl) : put(key, current, value)),
      isWide: true,
    });
    if (saved === undefined || saved.succeeded) {
      return saved !== undefined;
    }
    const [found] = saved.responses[0].response_range.kvs ?? [];
    current = found ? decodeKeyValue(found) : null;
    hasChanged = true;
  }
}

async function put(key, current, value) {
  const encoded = encodeBytes(key);
  const change = {key: encoded, value: encodeBytes(value), ignore_lease: current !== null};
  return transaction(encoded, current, {request_put: change});
}

/** Put a key with a new lease. After an error the key may exist, so the lease is left to expire. */
async function putWithLease(key, current, value, ttl) {
  const encoded = encodeBytes(key);
  const {ID: lease} = await call("lease/grant", {TTL: String(ttl)});
  const saved = await transaction(encoded, current, {request_put: {key: encoded, value: encodeBytes(value), lease}});
  if (!saved.succeeded) {
    await call("lease/revoke", {ID: lease});
  }
  return saved;
}

function transaction(key, current, change) {
  return call("kv/txn", {
    compare: [{key, target: "MOD", result: "EQUAL", mod_revision: current?.mod_revision ?? "0"}],
    success: [change],
    failure: [{request_range: {key}}],
  });
}

/** Delete a key after a confirmation. Returns whether it was deleted. */
export function deleteKey(current) {
  return confirmAction({
    title: `Delete ${keyLabel(current.key)}?`,
    message: "Its versions stay in the history until the next compaction.",
    label: "Delete",
    action: async () => {
      const key = encodeBytes(current.key);
      const {succeeded, responses} = await transaction(key, current, {request_delete_range: {key}});
      if (!succeeded && responses[0].response_range.kvs) {
        throw new Error("The key has changed meanwhile. Nothing was deleted.");
      }
      notify(succeeded ? "Deleted." : "The key was already deleted.");
    },
  });
}

/** Delete all keys under a prefix. The user must type the prefix to confirm. Returns whether they were deleted. */
export async function deletePrefix(prefix) {
  const range = prefixRange(prefix);
  const {count = "0"} = await call("kv/range", {...range, count_only: true});
  return confirmAction({
    title: `Delete ${counted(Number(count), "key")}?`,
    message: prefix ? `All keys that start with ${keyLabel(prefix)} will be deleted.` : "All keys will be deleted.",
    label: "Delete",
    typed: prefix ? keyLabel(prefix) : "all keys",
    action: async () => {
      const {deleted = "0"} = await call("kv/deleterange", range);
      notify(`Deleted ${counted(Number(deleted), "key")}.`);
    },
  });
}

function toDigits(bytes) {
  return Array.from(bytes, toHex).join(" ").replace(/(.{47}) /g, "$1\n");
}

function fromDigits(text) {
  const digits = text.replace(/\s/g, "");
  if (!/^(?:[0-9a-f]{2})*$/i.test(digits)) {
    throw new Error("Enter two hex digits for each byte.");
  }
  return digits.replace(/../g, fromHex);
}
