// Stacked colour bars. Screen readers skip them, because the numbers are always shown next to them.

import {element} from "../dom.js";

/** Create a bar. `parts` maps each colour's CSS class to a size, and `whole` is the size that fills the bar. */
export function bar(parts, whole, className = "") {
  const pieces = Object.entries(parts).filter(([, size]) => size > 0).map(([colour, size]) => {
    const piece = element("span", {class: colour});
    piece.style.width = `${(100 * size) / whole}%`;
    return piece;
  });
  return element("div", {class: `bar ${className}`, "aria-hidden": "true"}, pieces);
}

/** Create a legend swatch in one of the bar colours. */
export function swatch(colour) {
  return element("span", {class: `swatch ${colour}`});
}
