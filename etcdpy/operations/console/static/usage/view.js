// The usage view: the database size, how to free space, and the prefixes and keys under the selected prefix.

import {NO_TIMEOUT, callConsole, encodeBytes} from "../api.js";
import {fromLabel, keyLabel} from "../bytes.js";
import {adviceText, element, field, toolbarForm} from "../dom.js";
import {localNotice, readLocally} from "../keys/reads.js";
import {load} from "../loading.js";
import {link, navigate, reloadView} from "../location.js";
import {prefixErrorView} from "../permissions.js";
import {databaseSummary} from "./database.js";
import {keyTable, legend, prefixTable} from "./tables.js";

const PREFIXES_MAX = 50;
const KEYS_MAX = 10;

/** Show the view. Its parameters are `prefix` and `separator`. Every navigation starts a new scan. */
export function show(container, parameters, signal) {
  const prefix = parameters.prefix ?? "";
  const separator = parameters.separator || "/";
  const addressOf = (other) => link("usage", {...parameters, prefix: other});
  const toolbar = element("div", {class: "toolbar"}, scanForm(prefix, separator));

  async function scan() {
    const request = {prefix: encodeBytes(prefix), separator: encodeBytes(separator), depth: 1};
    const send = () => callConsole("usage", {...request, prefixes_max: PREFIXES_MAX, keys_max: KEYS_MAX}, signal, NO_TIMEOUT);
    const report = await readLocally(send, signal);
    return element(
      "div",
      {class: "usage"},
      report.database.size_bytes !== null && databaseSummary(report),
      element("h2", {class: "path"}, pathLinks(prefix, separator, addressOf)),
      toolbar,
      legend(),
      prefixTable(report, prefix, addressOf),
      keyTable("Largest keys", report.largest_keys),
      keyTable("Most rewritten keys", report.rewritten_keys),
      report.notes.map((note) => element("p", {class: "hint"}, adviceText(note))),
    );
  }

  // The user needs the form to name another prefix.
  const explain = (error) => [toolbar, prefixErrorView(error, reloadView, {view: "usage", parameters, signal})];
  load(container, scan, {signal, heading: localNotice("sizes", signal, reloadView), progress: "Scanning the keys…", explain});
}

/** Return the breadcrumbs for a prefix. All but the last are links. */
function pathLinks(prefix, separator, addressOf) {
  const parts = [prefix ? element("a", {href: addressOf("")}, "All keys") : "All keys"];
  for (let start = 0; start < prefix.length; ) {
    const found = prefix.indexOf(separator, start + 1);
    const end = found < 0 ? prefix.length : found + separator.length;
    const label = keyLabel(prefix.slice(start, end));
    parts.push(end < prefix.length ? element("a", {href: addressOf(prefix.slice(0, end))}, label) : element("span", {}, label));
    start = end;
  }
  return parts;
}

function scanForm(prefix, separator) {
  return toolbarForm(
    (fields) => navigate("usage", {prefix: fromLabel(fields.prefix), separator: fields.separator === "/" ? "" : fromLabel(fields.separator)}),
    field("Prefix", {name: "prefix", value: keyLabel(prefix)}),
    field("Separator", {name: "separator", value: keyLabel(separator), size: "4", required: true}),
    element("button", {type: "submit"}, "Scan"),
    element("a", {class: "button", href: link("keys", {prefix, separator: separator === "/" ? "" : separator})}, "Show these keys"),
  );
}
