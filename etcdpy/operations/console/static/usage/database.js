// The database size compared with its quota, and the steps to free space.

import {formatBytes} from "../cluster/units.js";
import {adviceText, commandText, element} from "../dom.js";
import {bar, swatch} from "./bar.js";

/** Return the elements for the database section of a report. */
export function databaseSummary({database, advice}) {
  const {size_bytes: size, in_use_bytes: inUse, free_bytes: free, quota_bytes: quota} = database;
  const share = quota > 0 ? `, ${Math.round((100 * size) / quota)} % of its quota of ${formatBytes(quota)}` : " and no quota";
  const pair = (name, bytes) => bytes !== null && element("div", {}, element("dt", {}, name), element("dd", {}, formatBytes(bytes)));
  return [
    element("h2", {}, `The database has ${formatBytes(size)}${share}`),
    bar({"in-use": inUse, free}, Math.max(size, quota), "quota"),
    element(
      "dl",
      {class: "metadata"},
      pair([swatch("in-use"), "In use"], inUse),
      pair([swatch("free"), "Free pages"], free),
      pair("File with the index", database.file_bytes),
      pair("Free on the volume", database.volume_free_bytes),
    ),
    database.alarms.map(({alarm, member_id: id}) => element("p", {class: "notice"}, `Member ${id} has the alarm ${alarm}.`)),
    advice.length > 0 && [element("h2", {}, "What helps"), element("ol", {}, advice.map(step))],
  ];
}

function step({text, command, frees_bytes: bytes}) {
  return element(
    "li",
    {class: "step"},
    adviceText(text),
    bytes && ` This frees about ${formatBytes(bytes)}.`,
    command && element("pre", {class: "value"}, commandText(command)),
  );
}
