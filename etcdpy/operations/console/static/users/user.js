// Shows the roles of one user and what they allow.

import {nameLabel} from "../bytes.js";
import {button, element, table} from "../dom.js";
import {describePermission, readRole, readUser} from "../permissions.js";
import {changePassword, deleteUser, grantRole, revokeRole} from "./changes.js";
import {roleLink} from "./links.js";

/** Return the elements of the page. */
export async function userPage(name, signal) {
  const roles = await readUser(name, signal);
  const permissions = await Promise.all(roles.map((role) => readRole(role, signal)));
  const rows = roles.map((role, index) => [
    roleLink(role),
    permissions[index].map((one) => element("div", {}, describePermission(one))),
    button("Revoke", () => revokeRole(name, role), {class: "edit-only root-only", "aria-label": `Revoke role ${nameLabel(role)}`}),
  ]);
  return element(
    "section",
    {"aria-label": `User ${nameLabel(name)}`},
    element("h1", {}, `User ${nameLabel(name)}`),
    element(
      "div",
      {class: "toolbar edit-only root-only"},
      button("Grant role", () => grantRole(name, roles)),
      button("Change password", () => changePassword(name)),
      button("Delete user", () => deleteUser(name), {class: "danger"}),
    ),
    element("h2", {}, "Roles"),
    rows.length ? table("Roles", ["Role", "Permissions", ""], rows) : element("p", {class: "empty"}, "The user has no roles and can read no keys."),
  );
}
