// The top view: which users, addresses, methods and prefixes cause the load now, summed over the members.

import {callConsole, encodeBytes} from "../api.js";
import {fromLabel, keyLabel} from "../bytes.js";
import {formatBytes, formatNumber} from "../cluster/units.js";
import {element, field, refreshChildren, table} from "../dom.js";
import {link, navigate} from "../location.js";
import {repeat} from "../repeat.js";

const DURATION_MS = 2000;
const HEADINGS = ["Share", "Requests/s", "Failed/s", "In/s", "Out/s", "Watchers", "Events/s"];

/** Show the view until the user leaves it. Its parameters are `depth` and `separator`. */
export async function show(container, parameters, signal) {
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
    const report = await callConsole("top", request, signal);
    if (!paused.checked) {
      refreshChildren(tables, reportTables(report));
    }
    // Refusals come at once, so the next request without a pause would flood the members.
    if (report.members.every((member) => member.not_counted)) {
      await new Promise((resolve) => setTimeout(resolve, DURATION_MS));
    }
  }

  await repeat(refresh, 0, signal).ended;
}

function settingsForm(depth, separator, paused) {
  function submit(event) {
    event.preventDefault();
    const fields = Object.fromEntries(new FormData(event.target));
    navigate("top", {depth: fields.depth, separator: fields.separator === "/" ? "" : fromLabel(fields.separator)});
  }
  return element(
    "form",
    {class: "toolbar", onsubmit: submit},
    field("Levels of a prefix", {name: "depth", type: "number", min: "1", max: "64", value: depth, required: true}),
    field("Separator", {name: "separator", value: keyLabel(separator), size: "4", required: true}),
    element("button", {type: "submit"}, "Apply"),
    element("label", {}, paused, " Pause"),
  );
}

function reportTables({members, total, users, addresses, methods, prefixes, connections}) {
  const name = (text) => element("span", {class: "name"}, text);
  const userOf = ({user}) => (user ? name(user) : "(no user)");
  const hasUsers = users.some(({user}) => user);
  const connectionOf = (row) => [hasUsers && [userOf(row), " "], name(`${row.address} ${row.method} `), prefixOf(row)];
  const missing = members.filter((member) => member.not_counted);
  const counted = members.filter((member) => !member.not_counted);
  return [
    missing.map((member) => element("p", {class: "hint"}, `Not counted: ${member.name}: ${member.not_counted}`)),
    ratesTable("Members", "Member", [...counted, {...total, name: "Sum"}], (row) => row.name),
    hasUsers && ratesTable("Users", "User", users, userOf),
    ratesTable("Addresses", "Address", addresses, (row) => name(row.address)),
    ratesTable("Methods", "Method", methods, (row) => name(row.method)),
    ratesTable("Prefixes", "Prefix", prefixes, prefixOf),
    ratesTable("Connections", "Connection", connections, connectionOf),
  ];
}

function prefixOf({prefix_base64: encoded}) {
  const prefix = atob(encoded);
  if (prefix === "" || prefix === "\0") {
    return prefix ? "(all keys)" : "(no prefix)";
  }
  return element("a", {href: link("keys", {prefix}), class: "name"}, keyLabel(prefix));
}

function ratesTable(title, heading, rows, nameOf) {
  const cells = (row) => [
    nameOf(row),
    `${Math.round(100 * row.share)}%`,
    formatNumber(row.requests_per_second),
    formatNumber(row.failures_per_second),
    formatBytes(row.received_bytes_per_second),
    formatBytes(row.sent_bytes_per_second),
    formatNumber(row.watchers),
    formatNumber(row.events_per_second),
  ];
  return rows.length > 0 && [element("h2", {}, title), table(title, [heading, ...HEADINGS], rows.map(cells))];
}
