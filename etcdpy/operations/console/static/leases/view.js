// The leases view: the list on the left, and the selected lease on the right.

import {call} from "../api.js";
import {keyLabel} from "../bytes.js";
import {confirmAction, openDialog} from "../dialog.js";
import {button, counted, element, field, notify, replaceChildren} from "../dom.js";
import {link, navigate} from "../location.js";
import {Lease, leaseName, seconds} from "./lease.js";
import {LeaseList} from "./list.js";

const KEYS_SHOWN_MAX = 1000;

/** Show the view. Its parameter `id` is the selected lease, as a decimal string. */
export async function show(container, parameters, signal) {
  const detail = element("section", {class: "detail", "aria-label": "Selected lease"});
  const remaining = element("dd");
  let drawn = null;

  const leases = new LeaseList({signal, onSelect: (id) => navigate("leases", {id}), onRefresh: drawDetail});

  /** Replace the elements only if more than the remaining time has changed, because one may have the focus. */
  function drawDetail() {
    const lease = leases.selected;
    remaining.textContent = lease ? seconds(lease.remaining) : "";
    const content = JSON.stringify([leases.selectedId, lease && [lease.granted, lease.keys]]);
    if (content !== drawn) {
      drawn = content;
      replaceChildren(detail, leaseDetail(leases.selectedId, lease, remaining, () => leases.load()));
    }
  }

  function update({id = ""}) {
    container.classList.toggle("has-detail", Boolean(id));
    leases.select(id);
  }

  await leases.load();
  const grant = button("New lease", async () => {
    const id = await grantLease();
    if (id !== undefined) {
      await leases.load();
      navigate("leases", {id});
    }
  });
  container.append(
    element("div", {class: "toolbar edit-only"}, grant),
    element("div", {class: "panes"}, element("section", {class: "list", "aria-label": "Leases"}, leases.element), detail),
  );
  update(parameters);
  leases.start();
  return update;
}

function leaseDetail(id, lease, remaining, onRevoked) {
  if (!id) {
    return element("p", {class: "empty"}, "Select a lease to see its keys.");
  }
  const heading = [
    button("Back to the leases", () => navigate("leases"), {class: "back"}),
    element("h1", {}, `Lease ${leaseName(id)}`),
  ];
  if (!lease) {
    return [heading, element("p", {class: "empty"}, "This lease has expired or was revoked.")];
  }
  if (lease.readAt === null) {
    return [heading, element("p", {class: "empty"}, "Loading…")];
  }
  const pair = (name, value) => element("div", {}, element("dt", {}, name), value);
  return [
    heading,
    element("dl", {class: "metadata"}, pair("Granted", element("dd", {}, seconds(lease.granted))), pair("Remaining", remaining)),
    element("div", {class: "toolbar edit-only"}, button("Revoke", () => revokeLease(id, onRevoked), {class: "danger"})),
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

async function grantLease() {
  return openDialog({
    title: "New lease",
    content: field("Seconds until it expires", {name: "ttl", type: "number", min: "1", value: "60", required: true}),
    submitLabel: "Create",
    submit: async ({ttl}) => (await call("lease/grant", {TTL: ttl})).ID,
  });
}

async function revokeLease(id, onRevoked) {
  const lease = new Lease(id);
  await lease.read();
  const revoked = await confirmAction({
    title: `Revoke lease ${lease.name}?`,
    message: `This deletes ${counted(lease.keys.length, "key")}.`,
    label: "Revoke",
    action: () => call("lease/revoke", {ID: id}),
  });
  if (revoked) {
    notify("Revoked.");
    onRevoked();
  }
}
