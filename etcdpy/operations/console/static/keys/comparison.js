// Shows the difference between two values side by side.

import {counted, element} from "../dom.js";
import {compareLines} from "./diff.js";
import {FORMATS, bestFormat} from "./formats.js";

// Number of unchanged lines shown around each change.
const CONTEXT_LINES = 3;
// Rendering the full diff of large values would take the browser many seconds.
const ROWS_MAX = 500;
const CHARACTERS_MAX = 50_000;
const LINE_CHARACTERS_MAX = 2000;
// Characters that are shown before the first difference in a long line.
const CONTEXT_CHARACTERS = 100;
const SIGNS = {removed: "−", added: "+", changed: "±", same: ""};

/** Return a table that compares two byte strings. Pass null for a missing value. */
export function comparison(before, after, titles) {
  if (before === after) {
    return element("p", {class: "empty"}, "There is no difference.");
  }
  const rows = withContext(compareLines(...toComparableText(before ?? "", after ?? "")));
  const shown = firstRows(rows);
  const hidden = rows.slice(shown.length).filter(({kind}) => kind !== "same" && kind !== "omitted").length;
  return element(
    "div",
    {class: "comparison", tabindex: "0", role: "region", "aria-label": "Difference"},
    element(
      "table",
      {},
      element("thead", {}, element("tr", {}, element("td"), titles.map((one) => element("th", {scope: "col"}, one)))),
      element("tbody", {}, shown.map(comparedRow)),
    ),
    hidden > 0 && element("p", {class: "hint"}, `… and ${counted(hidden, "more changed line")}.`),
  );
}

/** Return both values in the best format that applies to both and still shows a difference. */
function toComparableText(...values) {
  const shared = [bestFormat(values[1]), "text"].find((format) => {
    const [left, right] = values.map(FORMATS[format].convert);
    return left !== null && right !== null && left !== right;
  });
  return values.map(FORMATS[shared ?? "hex"].convert);
}

/** Return as many rows as can be shown at once. */
function firstRows(rows) {
  const shown = [];
  let characters = 0;
  while (shown.length < Math.min(rows.length, ROWS_MAX) && characters < CHARACTERS_MAX) {
    const row = readableRow(rows[shown.length]);
    shown.push(row);
    characters += row.left.length + row.right.length;
  }
  return shown;
}

/** Trim long lines to the part where they begin to differ, and show line endings that differ. */
function readableRow({kind, left, right}) {
  const lines = [left ?? "", right ?? ""];
  let same = 0;
  while (kind === "changed" && same < left.length && left[same] === right[same]) {
    same += 1;
  }
  const isLong = lines.some((line) => line.length > LINE_CHARACTERS_MAX);
  const start = isLong ? Math.max(0, same - CONTEXT_CHARACTERS) : 0;
  const end = start + LINE_CHARACTERS_MAX;
  const hasOtherEnd = kind === "changed" && left.endsWith("\r") !== right.endsWith("\r");
  [left, right] = lines.map((whole) => {
    const line = (hasOtherEnd ? whole : whole.replace(/\r$/, "")).replaceAll("\r", "␍");
    return `${start ? "…" : ""}${line.slice(start, end)}${line.length > end ? "…" : ""}`;
  });
  return {kind, left, right};
}

function comparedRow({kind, left, right}) {
  if (kind === "omitted") {
    return element("tr", {class: kind}, element("td", {colspan: "3"}, "⋯"));
  }
  return element(
    "tr",
    {class: kind},
    element("td", {"aria-label": kind === "same" ? null : kind}, SIGNS[kind]),
    element("td", {}, left),
    element("td", {}, right),
  );
}

/** Collapse each long run of unchanged lines into one row. */
function withContext(rows) {
  const isNear = new Array(rows.length).fill(false);
  for (const [index, row] of rows.entries()) {
    if (row.kind !== "same") {
      isNear.fill(true, Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1);
    }
  }
  return rows.flatMap((row, index) => {
    if (isNear[index]) {
      return [row];
    }
    return index === 0 || isNear[index - 1] ? [{kind: "omitted"}] : [];
  });
}
