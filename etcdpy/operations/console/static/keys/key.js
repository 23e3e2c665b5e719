// Shows the selected key: its value, its metadata and its history.

import {keyLabel} from "../bytes.js";
import {button, counted, element, replaceChildren} from "../dom.js";
import {isAborted} from "../errors.js";
import {leaseName} from "../leases/lease.js";
import {link} from "../location.js";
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
export async function showKey(container, parameters, {open, reloadList, signal}) {
  const {key, revision = ""} = parameters;
  if (!key) {
    replaceChildren(container, element("p", {class: "empty"}, "Select a key to see its value."));
    return;
  }
  const reload = () => showKey(container, parameters, {open, reloadList, signal});
  const reloadWithList = () => {
    reloadList();
    reload();
  };
  const back = button("Back to the keys", () => open({key: ""}), {class: "back"});
  const title = element("h1", {}, keyLabel(key));
  try {
    const current = await readKey(key, revision, signal);
    replaceChildren(
      container,
      back,
      title,
      current === null ? element("p", {class: "empty"}, "The key does not exist at this revision.") : [
        metadata(current),
        await valueView(current.value, fileName(key), !revision && editButtons(current, reload, reloadWithList)),
      ],
      historyView(current, parameters, {open, onRestored: current ? reload : reloadWithList, signal}),
    );
  } catch (error) {
    if (!isAborted(error)) {
      replaceChildren(container, back, title, errorView(error, reload, "this key"));
    }
  }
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

function editButtons(current, onSaved, onDeleted) {
  const edit = async () => {
    if (await editValue(current)) {
      onSaved();
    }
  };
  const remove = async () => {
    if (await deleteKey(current)) {
      onDeleted();
    }
  };
  return [button("Edit", edit, {class: "edit-only"}), button("Delete", remove, {class: "danger edit-only"})];
}

function fileName(key) {
  return keyLabel(key).split("/").filter(Boolean).pop()?.replace(/[^\w.-]/g, "_") || "value";
}
