// Shows the difference between two values side by side.

import {asciiLabel, fromText, toText, valueLabel} from "../bytes.js";
import {button, counted, element, replaceChildren} from "../dom.js";
import {compareCharacters, compareLines} from "./diff.js";
import {FORMATS, bestFormat, visibleText} from "./formats.js";

// Number of unchanged lines shown around each change.
const CONTEXT_LINES = 3;
// Number of unchanged characters shown around each change in a long line.
const CONTEXT_CHARACTERS = 100;
const LONG_LINE_CHARACTERS = 1000;
// Rendering the full diff of large values would take the browser many seconds, so it is done only on request.
const FIRST_LIMITS = {rows: 500, characters: 50_000, partCharacters: 5000};
const NO_LIMITS = {rows: Infinity, characters: Infinity, partCharacters: Infinity};
const SIGNS = {removed: "−", added: "+", changed: "±", same: ""};

/** Return a table that compares two byte strings. Pass null for a missing value. If it omits a change, it says so. */
export function comparison(before, after, titles) {
  if (before === after) {
    return element("p", {class: "empty"}, "There is no difference.");
  }
  const values = [before ?? "", after ?? ""];
  // Formatting can hide a difference beside one that it shows. It comes first only where the bytes are unreadable.
  const exact = values.every((bytes) => toText(bytes) !== null) ? "text" : "hex";
  const formatted = [bestFormat(values[1])].filter((format) => isFormattedApart(format, values));
  const formats = formatted[0] === "kubernetes" ? [...formatted, exact] : [exact, ...formatted];
  const select = element(
    "select",
    {"aria-label": "Compare as", onchange: () => draw(FIRST_LIMITS)},
    formats.map((format) => element("option", {value: format}, FORMATS[format].title)),
  );
  const container = element("div");

  function draw(limits) {
    const rows = withContext(compareLines(...values.map(FORMATS[select.value].convert)));
    const shown = firstRows(rows, limits);
    const hidden = rows.slice(shown.length).filter(({kind}) => kind !== "same" && kind !== "omitted").length;
    const table = element(
      "table",
      {},
      element("thead", {}, element("tr", {}, element("td"), titles.map((one) => element("th", {scope: "col"}, one)))),
      element("tbody", {}, shown),
    );
    replaceChildren(
      container,
      select.value !== exact && element("p", {class: "notice warning"}, `This format can hide differences. ${FORMATS[exact].title} shows all.`),
      element("div", {class: "comparison", tabindex: "0", role: "region", "aria-label": "Difference"}, table),
      (hidden > 0 || table.querySelector(".cut") !== null) &&
        element(
          "p",
          {class: "notice warning"},
          hidden > 0 ? `… and ${counted(hidden, "more changed line")}.` : "Some changed characters are not shown.",
          button("Show all changes", () => draw(NO_LIMITS)),
        ),
    );
  }

  draw(FIRST_LIMITS);
  return [formats.length > 1 && element("div", {class: "toolbar"}, select), container];
}

/** Return whether a format that rearranges values applies to both, and still shows a difference. */
function isFormattedApart(format, values) {
  const [left, right] = ["json", "kubernetes"].includes(format) ? values.map(FORMATS[format].convert) : [];
  return Boolean(left && right) && left !== right;
}

/** Return the elements of as many rows as the limits allow. */
function firstRows(rows, limits) {
  const shown = [];
  let characters = 0;
  while (shown.length < Math.min(rows.length, limits.rows) && characters < limits.characters) {
    shown.push(comparedRow(rows[shown.length], limits));
    characters += shown.at(-1).textContent.length;
  }
  return shown;
}

function comparedRow(row, limits) {
  const {kind} = row;
  if (kind === "omitted") {
    return element("tr", {class: kind}, element("td", {colspan: "3"}, "⋯"));
  }
  const [left, right] = [row.left ?? "", row.right ?? ""];
  const parts = kind === "changed" ? compareCharacters(left, right) : [{isSame: kind === "same", left, right}];
  const visibleParts = parts.map(withEscapes);
  const isLong = Math.max(left.length, right.length) > LONG_LINE_CHARACTERS;
  const content = (isSame, text) => {
    if (isSame) {
      return isLong ? abridge(text, 2 * CONTEXT_CHARACTERS, "unchanged") : visibleText(text);
    }
    return text && element(kind === "changed" ? "mark" : "span", {}, abridge(text, limits.partCharacters, "changed"));
  };
  return element(
    "tr",
    {class: kind},
    element("td", {"aria-label": kind === "same" ? null : kind}, SIGNS[kind]),
    ["left", "right"].map((side) => element("td", {}, visibleParts.map((part) => content(part.isSame, part[side])))),
  );
}

/** Escape the characters of a changed part that would not show the change. Tabs stay in a line that only one side has. */
function withEscapes({isSame, left, right}, _index, parts) {
  if (isSame) {
    return {isSame, left, right};
  }
  // An accented letter can be one character or two.
  const label = left.normalize("NFKC") === right.normalize("NFKC") ? asciiLabel : valueLabel;
  const escaped = parts.length === 1 && !(left && right) ? /[^\t]+/g : /[^]+/g;
  const escape = (text) => text.replace(escaped, (piece) => label(fromText(piece)));
  return {isSame, left: escape(left), right: escape(right)};
}

/** Replace the middle of a long text with a note. `state` is "changed" or "unchanged". */
function abridge(text, lengthMax, state) {
  if (text.length <= lengthMax) {
    return visibleText(text);
  }
  const note = ` ⋯ ${counted(text.length - lengthMax, `${state} character`)} ⋯ `;
  const [start, end] = [text.slice(0, lengthMax / 2), text.slice(-lengthMax / 2)];
  return [visibleText(start), element("span", {class: state === "changed" ? "cut" : "hint"}, note), visibleText(end)];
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
