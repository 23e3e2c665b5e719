// The leases view: the list on the left, and the selected lease on the right.

import {keyLabel} from "../bytes.js";
import {button, element, field, replaceChildren, toolbarForm} from "../dom.js";
import {localNotice} from "../keys/reads.js";
import {link, navigate, reloadView} from "../location.js";
import {errorView} from "../sign_in.js";
import {grantLease, revokeLease} from "./changes.js";
import {parseLeaseParameter, parseTypedLease, seconds} from "./lease.js";
import {LeaseList} from "./list.js";

const KEYS_SHOWN_MAX = 1000;
const NO_ID = "This is no lease ID. An ID has up to 16 hex digits, such as 694d77aa9e38260f, or is a decimal number.";

/** Show the view. Its parameter `id` is the selected lease. */
export function show(container, parameters, signal) {
  const detail = element("section", {class: "detail", "aria-label": "Selected lease"});
  const remaining = element("dd");
  let selectedText = null;
  let drawn = null;

  const leases = new LeaseList({signal, onSelect: (id) => navigate("leases", {id}), onRefresh: drawDetail});

  /** Replace the elements only if more than the remaining time has changed, because one may have the focus. */
  function drawDetail() {
    const lease = leases.selected;
    remaining.textContent = lease?.remaining;
    const content = JSON.stringify([selectedText, lease && [lease.readAt === null, lease.granted, lease.keys, lease.denial]]);
    if (content !== drawn) {
      drawn = content;
      replaceChildren(
        detail,
        selectedText && button("Back to the leases", () => navigate("leases"), {class: "back"}),
        lease
          ? [element("h1", {}, `Lease ${lease.name}`), leaseDetail(lease, remaining)]
          : element("p", {class: "empty"}, selectedText ? NO_ID : "Select a lease to see its keys."),
      );
    }
  }

  function update({id = ""}) {
    if (id === selectedText) {
      leases.reload();
      return;
    }
    selectedText = id;
    container.classList.toggle("has-detail", Boolean(id));
    leases.select(parseLeaseParameter(id));
  }

  container.append(
    element("div", {class: "toolbar"}, openForm(leases), button("New lease", grantLease, {class: "edit-only"})),
    localNotice("leases", signal, reloadView),
    leases.problem,
    element("div", {class: "panes"}, element("section", {class: "list", "aria-label": "Leases"}, leases.element), detail),
  );
  update(parameters);
  leases.start();
  return update;
}

/** Return a form that opens a lease by its ID. Users who may not list all leases can still open their own. */
function openForm(list) {
  return toolbarForm(
    ({name}) => navigate("leases", {id: parseTypedLease(name, list.leases) ?? "invalid"}),
    field("Lease ID", {name: "name", required: true, spellcheck: "false", autocomplete: "off"}),
    element("button", {type: "submit"}, "Open"),
  );
}

function leaseDetail(lease, remaining) {
  if (lease.readAt === null) {
    return element("p", {class: "empty"}, "Loading…");
  }
  if (lease.denial) {
    return errorView(lease.denial, reloadView, "all keys of this lease");
  }
  if (lease.hasEnded) {
    return element("p", {class: "empty"}, "This lease has expired or was revoked.");
  }
  const pair = (name, value) => element("div", {}, element("dt", {}, name), value);
  return [
    element("dl", {class: "metadata"}, pair("Granted", element("dd", {}, seconds(lease.granted))), pair("Remaining", remaining)),
    element("div", {class: "toolbar edit-only"}, button("Revoke", () => revokeLease(lease.id), {class: "danger"})),
    element("h2", {}, "Keys"),
    keyLinks(lease),
  ];
}

function keyLinks({name, keys}) {
  if (!keys.length) {
    return element("p", {class: "empty"}, `No key has this lease. Attach one with: etcdctl put --lease=${name} KEY VALUE`);
  }
  return [
    element(
      "ul",
      {class: "versions"},
      keys.slice(0, KEYS_SHOWN_MAX).map((key) => element("li", {}, element("a", {href: link("keys", {key})}, keyLabel(key)))),
    ),
    keys.length > KEYS_SHOWN_MAX && element("p", {class: "hint"}, `The first ${KEYS_SHOWN_MAX} of ${keys.length} keys.`),
  ];
}
