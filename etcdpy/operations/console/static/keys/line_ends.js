// Preserves the line endings of an edited value. A text field converts all line endings to `\n`.

import {compareLines} from "./diff.js";

const LINE_END = /\r\n|\r|\n/g;

/** Give each line of `edited` the ending that it had in `original`. New lines get the most common ending. */
export function restoreLineEnds(original, edited) {
  const ends = original.match(LINE_END) ?? [];
  const count = (wanted) => ends.filter((end) => end === wanted).length;
  const [usual = "\n", ...others] = [...new Set(ends)].sort((one, other) => count(other) - count(one));
  if (!others.length) {
    return edited.replaceAll("\n", usual);
  }
  const parts = [];
  let line = 0;
  for (const {left, right} of compareLines(original.replace(LINE_END, "\n"), edited)) {
    const end = left === null ? usual : ends[line++] ?? usual;
    if (right !== null) {
      // An empty line between `\r` and `\n` would vanish, because together they form a single line ending.
      parts.push(right, !right && end === "\n" && parts.at(-1) === "\r" ? "\r\n" : end);
    }
  }
  return parts.slice(0, -1).join("");
}
