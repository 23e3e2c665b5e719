// Compares two texts line by line, and two lines character by character.

// Larger diffs are shown as one replaced block, because the search needs quadratic time and memory.
const CHANGES_MAX = 1000;
const CHARACTER_CHANGES_MAX = 100;
const SEARCHED_CHARACTERS_MAX = 100_000;
const CHANCE_CHARACTERS_MAX = 3;

/**
 * Return the rows of a side-by-side comparison: `{kind, left, right}` with the kinds `same`, `removed`, `added` and
 * `changed`. A missing side is null.
 */
export function compareLines(before, after) {
  const [left, right] = [before.split("\n"), after.split("\n")];
  const [start, end] = sameEnds(left, right);
  const same = (lines) => lines.map((line) => ({kind: "same", left: line, right: line}));
  return [
    ...same(left.slice(0, start)),
    ...pairChanges(edits(left.slice(start, left.length - end), right.slice(start, right.length - end))),
    ...same(left.slice(left.length - end)),
  ];
}

/**
 * Return the parts of two lines as `{isSame, left, right}`, in which equal and differing parts alternate.
 *
 * The start and the end are compared directly, so they are found equal even if the middle has too many changes.
 */
export function compareCharacters(before, after) {
  const [left, right] = [Array.from(before), Array.from(after)];
  const [start, end] = sameEnds(left, right);
  const middles = [left, right].map((line) => line.slice(start, line.length - end));
  const isSearched = middles.every(({length}) => length <= SEARCHED_CHARACTERS_MAX);
  const changes = [
    ["same", left.slice(0, start).join("")],
    ...(isSearched ? edits(...middles, CHARACTER_CHANGES_MAX) : [["removed", middles[0].join("")], ["added", middles[1].join("")]]),
    ["same", left.slice(left.length - end).join("")],
  ];
  const parts = joinParts(
    changes.map(([kind, text]) => ({isSame: kind === "same", left: kind === "added" ? "" : text, right: kind === "removed" ? "" : text})),
  );
  // Different words share a few letters by chance. Marking around them would look like many changes.
  const isChance = ({left: text}, index) => text.length <= CHANCE_CHARACTERS_MAX && index > 0 && index < parts.length - 1;
  return joinParts(parts.map((part, index) => ({...part, isSame: part.isSame && !isChance(part, index)})));
}

/** Join adjacent parts that are both equal or both different. */
function joinParts(parts) {
  const joined = [];
  for (const {isSame, left, right} of parts) {
    if (joined.at(-1)?.isSame !== isSame) {
      joined.push({isSame, left: "", right: ""});
    }
    joined.at(-1).left += left;
    joined.at(-1).right += right;
  }
  return joined;
}

/** Return how many items are equal at the start of two lists, and how many others at their end. */
function sameEnds(left, right) {
  let start = 0;
  while (start < left.length && start < right.length && left[start] === right[start]) {
    start += 1;
  }
  let end = 0;
  while (end < left.length - start && end < right.length - start && left.at(-1 - end) === right.at(-1 - end)) {
    end += 1;
  }
  return [start, end];
}

/** Return the shortest list of edits, found by Myers' algorithm. */
function edits(left, right, changesMax = CHANGES_MAX) {
  const furthest = new Map([[1, 0]]);
  const steps = [];
  for (let changes = 0; changes <= Math.min(left.length + right.length, changesMax); changes += 1) {
    steps.push(new Map(furthest));
    for (let diagonal = -changes; diagonal <= changes; diagonal += 2) {
      const isAdded =
        diagonal === -changes ||
        (diagonal !== changes && furthest.get(diagonal - 1) < furthest.get(diagonal + 1));
      let x = isAdded ? furthest.get(diagonal + 1) : furthest.get(diagonal - 1) + 1;
      while (x < left.length && x - diagonal < right.length && left[x] === right[x - diagonal]) {
        x += 1;
      }
      furthest.set(diagonal, x);
      if (x >= left.length && x - diagonal >= right.length) {
        return traceBack(steps, left, right);
      }
    }
  }
  return [...left.map((line) => ["removed", line]), ...right.map((line) => ["added", line])];
}

function traceBack(steps, left, right) {
  const result = [];
  let [x, y] = [left.length, right.length];
  for (let changes = steps.length - 1; changes >= 0; changes -= 1) {
    const furthest = steps[changes];
    const diagonal = x - y;
    const isAdded =
      diagonal === -changes ||
      (diagonal !== changes && furthest.get(diagonal - 1) < furthest.get(diagonal + 1));
    const previous = isAdded ? diagonal + 1 : diagonal - 1;
    const startX = changes ? furthest.get(previous) : 0;
    const startY = changes ? startX - previous : 0;
    while (x > startX && y > startY) {
      x -= 1;
      y -= 1;
      result.push(["same", left[x]]);
    }
    if (changes) {
      result.push(isAdded ? ["added", right[--y]] : ["removed", left[--x]]);
    }
  }
  return result.reverse();
}

/** Pair up adjacent removed and added lines so that they share rows. */
function pairChanges(changes) {
  const rows = [];
  let removed = [];
  let added = [];
  const flush = () => {
    for (let index = 0; index < Math.max(removed.length, added.length); index += 1) {
      const [left = null, right = null] = [removed[index], added[index]];
      rows.push({kind: left === null ? "added" : right === null ? "removed" : "changed", left, right});
    }
    [removed, added] = [[], []];
  };
  for (const [kind, line] of changes) {
    if (kind === "same") {
      flush();
      rows.push({kind, left: line, right: line});
    } else {
      (kind === "removed" ? removed : added).push(line);
    }
  }
  flush();
  return rows;
}
