// The form fields of a permission: the kind of access, and a key or a range of keys.

import {fromLabel, prefixEnd} from "../bytes.js";
import {element, field, labelled} from "../dom.js";
import {ACCESS_LABELS} from "../permissions.js";

// `first` and `end` are the labels of the key fields, or null if a field is not needed.
const RANGES = {
  prefix: {title: "Keys that start with a prefix", first: "Prefix", end: null},
  key: {title: "One key", first: "Key", end: null},
  range: {title: "Keys from one to another", first: "First key", end: "End (not included; empty: up to the last key)"},
  all: {title: "All keys", first: null, end: null},
};

/** Return the fields. */
export function permissionFields() {
  const [first, end] = ["first", "end"].map((name) => {
    return field("", {name, autocomplete: "off", spellcheck: "false", required: name === "first"});
  });
  const range = select("range", Object.entries(RANGES).map(([name, {title}]) => [name, title]));
  const update = () => {
    const labels = RANGES[range.value];
    for (const [shown, label] of [[first, labels.first], [end, labels.end]]) {
      shown.hidden = label === null;
      shown.firstChild.textContent = label;
      shown.lastChild.disabled = label === null;
    }
  };
  range.addEventListener("change", update);
  update();
  return [labelled("Access", select("access", Object.entries(ACCESS_LABELS))), labelled("Keys", range), first, end];
}

/** Build a permission from the submitted fields. Its keys are byte strings. */
export function readPermission({access, range, first = "", end = ""}) {
  const key = fromLabel(first);
  const ends = {prefix: prefixEnd(key), key: "", range: fromLabel(end) || "\0", all: "\0"};
  if (range === "range" && end && fromLabel(end) <= key) {
    throw new Error("The end must come after the first key, in the order of their bytes.");
  }
  return {access, key: key || "\0", rangeEnd: ends[range]};
}

function select(name, choices) {
  return element("select", {name}, choices.map(([value, title]) => element("option", {value}, title)));
}
