// Shows the difference between two values side by side.

import {element} from "../dom.js";
import {compareLines} from "./diff.js";
import {FORMATS, bestFormat} from "./formats.js";

// Lines without a change that are shown around each change.
const CONTEXT_LINES = 3;
const SIGNS = {removed: "−", added: "+", changed: "±", same: ""};

/** Return a table with two byte strings. A missing value is null. */
export function comparison(before, after, titles) {
  if (before === after) {
    return element("p", {class: "empty"}, "There is no difference.");
  }
  const rows = withContext(compareLines(...toComparableText(before ?? "", after ?? "")));
  return element(
    "div",
    {class: "comparison", tabindex: "0", role: "region", "aria-label": "Difference"},
    element(
      "table",
      {},
      element("thead", {}, element("tr", {}, element("td"), titles.map((one) => element("th", {scope: "col"}, one)))),
      element("tbody", {}, rows.map(comparedRow)),
    ),
  );
}

/** Return both values in the best format that they share and in which they differ. */
function toComparableText(...values) {
  const shared = [bestFormat(values[1]), "text"].find((format) => {
    const [left, right] = values.map(FORMATS[format].convert);
    return left !== null && right !== null && left !== right;
  });
  return values.map(FORMATS[shared ?? "hex"].convert);
}

function comparedRow({kind, left, right}) {
  if (kind === "omitted") {
    return element("tr", {class: kind}, element("td", {colspan: "3"}, "⋯"));
  }
  return element(
    "tr",
    {class: kind},
    element("td", {"aria-label": kind === "same" ? null : kind}, SIGNS[kind]),
    element("td", {}, left ?? ""),
    element("td", {}, right ?? ""),
  );
}

/** Replace long parts without a change by one row. */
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
