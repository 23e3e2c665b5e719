// Searches for text in keys and values, page by page.

import {encodeBytes} from "../api.js";
import {containing, prefixEnd} from "../bytes.js";
import {readRange} from "./reads.js";

const PAGE_KEYS = 1000;
const PAGE_VALUES = 100;

/**
 * Search the keys under a prefix. After each page, yield `{found, searched, total}`; `found` lists the page's matches.
 * `text` is a byte string. The search ignores case.
 */
export async function* searchKeys({prefix, text, isInValues, revision, signal}) {
  const contains = containing(text);
  const matches = (encoded) => contains(atob(encoded ?? ""));
  const end = encodeBytes(prefixEnd(prefix));
  let [next, searched, at] = [prefix || "\0", 0, revision];
  while (next !== null) {
    const begin = performance.now();
    const request = {key: encodeBytes(next), range_end: end, limit: isInValues ? PAGE_VALUES : PAGE_KEYS};
    const response = await readRange({...request, keys_only: !isInValues, revision: at || "0"}, signal);
    const {kvs = [], count = "0", more = false} = response;
    const total = searched + Number(count);
    searched += kvs.length;
    const found = kvs.filter((one) => matches(one.key) || (isInValues && matches(one.value)));
    yield {found: found.map((one) => atob(one.key)), searched, total};
    next = more ? `${atob(kvs.at(-1).key)}\0` : null;
    // Pause, so that the member has half of its time left for other clients.
    await pause(performance.now() - begin);
  }
}

function pause(milliseconds) {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}
