// The prefixes and keys of a usage report, each with a bar for its current values and its history.

import {keyLabel} from "../bytes.js";
import {formatBytes, formatNumber} from "../cluster/units.js";
import {element, table} from "../dom.js";
import {link} from "../location.js";
import {bar, swatch} from "./bar.js";

const SUMS = ["keys", "live_bytes", "history_bytes", "versions"];
const KEY_BYTES_SHOWN = 160;

/** Explain the colours of the bars. */
export function legend() {
  return element(
    "p",
    {class: "hint"},
    [swatch("live"), "Live: current keys and values. "],
    [swatch("old"), "History: older values and deletions, which a compaction removes."],
  );
}

/** Return the table of the prefixes one level below `prefix`. Each is a link that opens it. */
export function prefixTable({total, prefixes}, prefix, addressOf) {
  if (!total.versions) {
    return element("p", {class: "empty"}, prefix ? "No key has this prefix." : "There are no keys.");
  }
  const row = (name, sums) => [name, ...sizeCells(sums, sizeOf(total)), formatNumber(sums.keys)];
  const rows = prefixes.map((one) => {
    const bytes = atob(one.prefix_base64);
    return row(element("a", {href: addressOf(bytes), class: "name"}, keyLabel(bytes)), one);
  });
  const rest = Object.fromEntries(SUMS.map((name) => [name, prefixes.reduce((left, one) => left - one[name], total[name])]));
  if (prefixes.length && rest.versions) {
    rows.push(row("Other keys", rest));
  }
  return table("Prefixes", ["Prefix", "Share", "Live", "History", "Versions", "Keys"], [row(element("strong", {}, "Total"), total), ...rows]);
}

/** Return a list of keys with its title, or nothing if it is empty. */
export function keyTable(title, keys) {
  const largest = Math.max(...keys.map(sizeOf));
  const rows = keys.map((one) => [keyName(one), ...sizeCells(one, largest), formatNumber(one.writes)]);
  return rows.length > 0 && [element("h2", {}, title), table(title, ["Key", "Size", "Live", "History", "Versions", "Writes"], rows)];
}

function keyName({key_base64: encoded, key_bytes: length, live_bytes: live}) {
  const key = atob(encoded);
  const label = keyLabel(key.slice(0, KEY_BYTES_SHOWN)) + (length > KEY_BYTES_SHOWN ? "…" : "");
  // A report contains only the start of a very long key.
  const href = key.length === length && link("keys", {key});
  return [element(href ? "a" : "span", {href, class: "name"}, label), !live && " (deleted)"];
}

function sizeCells({live_bytes: live, history_bytes: old, versions}, whole) {
  return [bar({live, old}, whole), formatBytes(live), formatBytes(old), formatNumber(versions)];
}

function sizeOf({live_bytes: live, history_bytes: old}) {
  return live + old;
}
