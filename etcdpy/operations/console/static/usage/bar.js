// Bars of several colours. The numbers always stand beside them, so screen readers skip them.

import {element} from "../dom.js";

/** Create a bar. `parts` has a size for each class of a colour, and `whole` is the size of the full width. */
export function bar(parts, whole, className = "") {
  const pieces = Object.entries(parts).filter(([, size]) => size > 0).map(([colour, size]) => {
    const piece = element("span", {class: colour});
    piece.style.width = `${(100 * size) / whole}%`;
    return piece;
  });
  return element("div", {class: `bar ${className}`, "aria-hidden": "true"}, pieces);
}

/** Create a square with a colour of the bars. */
export function swatch(colour) {
  return element("span", {class: `swatch ${colour}`});
}
