// Shows the selected key: its value, its metadata and its history.

import {keyLabel} from "../bytes.js";
import {button, counted, element, replaceChildren} from "../dom.js";
import {leaseName} from "../leases/lease.js";
import {load} from "../loading.js";
import {link, reloadView} from "../location.js";
import {errorView} from "../sign_in.js";
import {readKey} from "./changes.js";
import {deleteKey} from "./deletion.js";
import {editValue} from "./editor.js";
import {historyView} from "./history.js";
import {valueView} from "./value.js";

/**
 * Show a key in a container.
 *
 * `open(changes)` updates the view's parameters. `reloadList` is called after the key is deleted or recreated.
 */
export function showKey(container, parameters, {open, reloadList, signal}) {
  const {key, revision = ""} = parameters;
  if (!key) {
    replaceChildren(container, element("p", {class: "empty"}, "Select a key to see its value."));
    return;
  }
  async function read() {
    const current = await readKey(key, revision, signal);
    return [
      current === null ? element("p", {class: "empty"}, "The key does not exist at this revision.") : [
        metadata(current),
        await valueView(current.value, fileName(key), !revision && editButtons(current, reloadList)),
      ],
      historyView(current, parameters, {open, reloadList, signal}),
    ];
  }
  const heading = [button("Back to the keys", () => open({key: ""}), {class: "back"}), element("h1", {}, keyLabel(key))];
  load(container, read, {signal, heading, explain: (error) => errorView(error, reloadView, "this key")});
}

function metadata({version, create_revision, mod_revision, lease, value}) {
  const pairs = [
    ["Version", version],
    ["Created at revision", create_revision],
    ["Changed at revision", mod_revision],
    ["Size", counted(value.length, "byte")],
    lease !== "0" && ["Lease", element("a", {href: link("leases", {id: lease})}, leaseName(lease))],
  ];
  return element(
    "dl",
    {class: "metadata"},
    pairs.filter(Boolean).map(([name, text]) => element("div", {}, element("dt", {}, name), element("dd", {}, text))),
  );
}

function editButtons(current, onDeleted) {
  const remove = async () => {
    if (await deleteKey(current)) {
      onDeleted();
    }
  };
  return [button("Edit", () => editValue(current), {class: "edit-only"}), button("Delete", remove, {class: "danger edit-only"})];
}

function fileName(key) {
  return keyLabel(key).split("/").filter(Boolean).pop()?.replace(/[^\w.-]/g, "_") || "value";
}
