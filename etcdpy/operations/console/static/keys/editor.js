// The dialogs in which the user types a value. `changes.js` reviews and saves it.

import {HIDDEN_IN_TEXT, fromHex, fromLabel, fromText, keyLabel, linesLabel, toEditableText, toHex} from "../bytes.js";
import {openDialog} from "../dialog.js";
import {element, field, labelled, numberField} from "../dom.js";
import {TTL_S_MAX} from "../leases/lease.js";
import {currentSession} from "../session.js";
import {readKey, saveValue} from "./changes.js";
import {restoreLineEnds} from "./line_ends.js";

/** Let the user edit a value and save it. */
export function editValue(current) {
  const stored = toEditableText(current.value);
  // Other text is edited without escapes, so that a script can contain `\x1b`.
  const hasEscapes = Boolean(stored?.replaceAll("\r", "").match(HIDDEN_IN_TEXT));
  const text = hasEscapes ? linesLabel(stored) : stored;
  const parse = hasEscapes ? fromLabel : fromText;
  const hints = [
    text === null && "This value is not text. Edit its bytes as hex digits.",
    hasEscapes && "Invisible bytes are written as escapes, such as \\x1b. Type \\x5c for a backslash before such digits.",
    text?.includes("\r") && "This value has carriage returns. Each line keeps its ending.",
  ];
  const area = element("textarea", {
    rows: "16",
    spellcheck: "false",
    "aria-label": text === null ? "Value as hex digits" : "Value",
    value: text ?? toDigits(current.value),
  });
  return editAndSave({
    title: `Edit ${keyLabel(current.key)}`,
    content: [hints.map((hint) => hint && element("p", {class: "hint"}, hint)), area],
    submit: () => ({
      key: current.key,
      current,
      value: text === null ? fromDigits(area.value) : parse(restoreLineEnds(text, area.value)),
    }),
  });
}

/** Prompt for a new key and its value. Returns the key, or null if there was no attempt to save it. */
export function createKey(prefix) {
  const area = element("textarea", {rows: "8", spellcheck: "false", "aria-label": "Value"});
  return editAndSave({
    title: "New key",
    content: [
      field("Key", {name: "key", value: keyLabel(prefix), required: true, autocomplete: "off", spellcheck: "false"}),
      labelled("Value", area),
      numberField("TTL in seconds", {name: "ttl", max: TTL_S_MAX, placeholder: "never expires"}),
    ],
    submit: async (fields) => {
      const key = fromLabel(fields.key);
      const current = await readKey(key);
      return {key, current, value: fromText(area.value), ttl: Number(fields.ttl), conflict: current && "The key already exists."};
    },
  });
}

/**
 * Show a dialog whose result is the argument of `saveValue`, then the review. Returns the key of the last attempt
 * to save, or null.
 *
 * Cancelling the review leads back to the dialog, whose fields still have what was typed.
 * Typed text is discarded only after a confirmation.
 */
async function editAndSave(editor) {
  const inputs = [...element("div", {}, editor.content).querySelectorAll("input, textarea")];
  const initial = inputs.map((one) => one.value);
  const isEdited = () => inputs.some((one, index) => one.value !== initial[index]);
  const askBeforeLeaving = (event) => isEdited() && event.preventDefault();
  const session = currentSession();
  session.hasDraft = isEdited;
  let attemptedKey = null;
  let isUnknown = false;
  window.addEventListener("beforeunload", askBeforeLeaving);
  try {
    for (;;) {
      const edited = await openDialog({...editor, submitLabel: "Review", isWide: true});
      if (edited === undefined) {
        // Ask after the dialog has closed, because browsers do not let a page block a repeated Escape.
        if (!isEdited() || (await confirmDiscarding(isUnknown))) {
          return attemptedKey;
        }
        continue;
      }
      const outcome = await saveValue({...edited, isUnknown});
      if (outcome?.isDone) {
        return edited.key;
      }
      attemptedKey = outcome ? edited.key : attemptedKey;
      isUnknown ||= Boolean(outcome?.isUnknown);
    }
  } finally {
    session.hasDraft = () => false;
    window.removeEventListener("beforeunload", askBeforeLeaving);
  }
}

function confirmDiscarding(isUnknown) {
  return openDialog({
    title: "Discard your changes?",
    content: element("p", {}, isUnknown ? "Your attempt to save them may have been applied. This does not undo it." : "What you have typed is not saved."),
    submitLabel: "Discard",
    cancelLabel: "Keep editing",
    kind: "danger",
    submit: () => true,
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
