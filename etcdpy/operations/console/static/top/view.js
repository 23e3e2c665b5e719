// The top view: which users, addresses, methods and prefixes cause the load now, summed over the members.

import {callConsole, encodeBytes} from "../api.js";
import {fromLabel, keyLabel} from "../bytes.js";
import {element, field, numberField, refreshChildren, table, toolbarForm} from "../dom.js";
import {isTemporary} from "../errors.js";
import {link, navigate} from "../location.js";
import {repeat} from "../repeat.js";
import {retryNotice} from "../sign_in.js";

const DURATION_MS = 2000;

/** Show the view until the user leaves it. Its parameters are `depth` and `separator`. */
export function show(container, parameters, signal, fail) {
  const separator = parameters.separator || "/";
  const depth = parameters.depth || "2";
  const request = {duration_ms: DURATION_MS, depth, separator: encodeBytes(separator)};
  const paused = element("input", {type: "checkbox"});
  const tables = element("div", {}, element("p", {class: "empty", role: "status"}, "Counting…"));
  container.append(element("div", {class: "top"}, settingsForm(depth, separator, paused), tables));

  async function refresh() {
    if (paused.checked) {
      await new Promise((resolve) => paused.addEventListener("change", resolve, {once: true}));
    }
    // Refusals come at once, so a refresh without this minimum duration would flood the members.
    const duration = new Promise((resolve) => setTimeout(resolve, DURATION_MS));
    const content = await callConsole("top", request, signal).then(reportTables, (error) => {
      if (!isTemporary(error)) {
        throw error;
      }
      return retryNotice(error);
    });
    if (!paused.checked) {
      refreshChildren(tables, content);
    }
    await duration;
  }

  repeat(refresh, 0, signal).ended.catch(fail);
}

function settingsForm(depth, separator, paused) {
  return toolbarForm(
    (fields) => navigate("top", {depth: fields.depth, separator: fields.separator === "/" ? "" : fromLabel(fields.separator)}),
    numberField("Levels of a prefix", {name: "depth", max: "64", value: depth, required: true}),
    field("Separator", {name: "separator", value: keyLabel(separator), size: "4", required: true}),
    element("button", {type: "submit"}, "Apply"),
    element("label", {}, paused, " Pause"),
  );
}

function reportTables({notes, headings, tables}) {
  const tableOf = (title, rows) => table(title, ["Name", ...headings], rows.map((row) => [nameOf(row), ...row.cells]));
  return [
    notes.map((note) => element("p", {class: "hint"}, note)),
    Object.entries(tables).map(([title, rows]) => [element("h2", {}, title), tableOf(title, rows)]),
  ];
}

/** Return the name of a row. If that has a prefix, it is a link to the keys. */
function nameOf({name, prefix_base64: encoded}) {
  const prefix = atob(encoded);
  const isLink = prefix !== "" && prefix !== "\0";
  return element(isLink ? "a" : "span", {class: "name", href: isLink && link("keys", {prefix})}, name);
}
