// Shows the permissions of one role.

import {nameLabel} from "../bytes.js";
import {button, element, table} from "../dom.js";
import {ACCESS_LABELS, describeKeys, readRole} from "../permissions.js";
import {deleteRole, grantPermission, revokePermission} from "./changes.js";

/** Return the elements of the page. */
export async function rolePage(name, signal) {
  const isRoot = name === "root";
  const rows = (await readRole(name, signal)).map((one) => [
    ACCESS_LABELS[one.access],
    describeKeys(one),
    !isRoot && button("Revoke", () => revokePermission(name, one), {class: "edit-only root-only"}),
  ]);
  return element(
    "section",
    {"aria-label": `Role ${nameLabel(name)}`},
    element("h1", {}, `Role ${nameLabel(name)}`),
    isRoot && element("p", {class: "hint"}, "Users with this role can do everything, also change users and members."),
    element(
      "div",
      {class: "toolbar edit-only root-only"},
      !isRoot && button("Grant permission", () => grantPermission(name)),
      button("Delete role", () => deleteRole(name), {class: "danger"}),
    ),
    element("h2", {}, "Permissions"),
    rows.length ? table("Permissions", ["Access", "Keys", ""], rows) : element("p", {class: "empty"}, "The role has no permissions."),
  );
}
