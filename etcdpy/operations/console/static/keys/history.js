// Shows the uncompacted versions of a key, and lets the user compare and restore them.

import {callConsole, encodeBytes} from "../api.js";
import {button, element, focusOn, replaceChildren} from "../dom.js";
import {isAborted} from "../errors.js";
import {link} from "../location.js";
import {readKey, saveValue} from "./changes.js";
import {comparison} from "./comparison.js";
import {expand} from "./compression.js";

/** Return a section with the history. `current` is the KeyValue of the key, null if it is deleted. */
export function historyView(current, parameters, {open, reloadList, signal}) {
  const {key, compare} = parameters;
  const list = element("ol", {class: "versions"});
  const compared = element("div");
  const more = button("Older versions", () => load());
  let before = "0";

  async function load() {
    const {versions, next} = await callConsole("versions", {key: encodeBytes(key), before}, signal);
    list.append(...versions.map((one) => versionItem(one, one.mod_revision === current?.mod_revision, parameters, open)));
    before = next;
    more.hidden = next === "0";
  }

  async function showCompared() {
    if (!compare) {
      return;
    }
    const old = await readKey(key, compare, signal);
    const restore = async () => {
      if ((await saveValue({key, current, value: old.value, source: old})) && current === null) {
        reloadList();
      }
    };
    const contents = await Promise.all([old, current].map(async (version) => version && (await expand(version.value)).content));
    // The same content can be compressed in different ways.
    const values = contents[0] === contents[1] ? [old?.value, current?.value] : contents;
    replaceChildren(
      compared,
      comparison(...values, [`Revision ${old?.mod_revision ?? compare}`, "Shown version"]),
      old !== null && !parameters.revision && button("Restore this version", restore, {class: "edit-only"}),
    );
    compared.scrollIntoView({block: "nearest"});
    if (document.activeElement.contains(compared)) {
      focusOn(compared);
    }
  }

  for (const step of [load(), showCompared()]) {
    step.catch((error) => {
      if (!isAborted(error)) {
        list.append(element("li", {class: "error", role: "alert"}, error.message));
      }
    });
  }
  return element("section", {"aria-label": "History"}, element("h2", {}, "History"), compared, list, more);
}

/** A version that was written before the last compaction can be read only at a later `revision`. */
function versionItem({revision, mod_revision: written, version}, isShown, parameters, open) {
  const isDeleted = version === "0";
  const isCompared = parameters.compare === revision;
  return element(
    "li",
    {"aria-current": isCompared && "true"},
    element("span", {}, `Revision ${written}`),
    element("span", {class: "hint"}, isDeleted ? "deleted" : `version ${version}${isShown ? ", shown above" : ""}`),
    !isDeleted && !isShown && button("Compare", () => open({compare: revision}), {"aria-label": `Compare with revision ${written}`}),
    element("a", {href: link("keys", {...parameters, compare: "", revision})}, written === revision ? "Keys at this revision" : `Keys at revision ${revision}`),
  );
}
