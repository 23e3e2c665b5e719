// The tables of all users and roles.

import {readEach} from "../api.js";
import {element, replaceChildren, table} from "../dom.js";
import {describePermission, readRole, readUser} from "../permissions.js";
import {roleLink, userLink} from "./links.js";

/** `fill` adds the details later, because there can be thousands of users and each needs its own request. */
export class Tables {
  constructor(users, roles) {
    const cells = (names) => new Map(names.map((name) => [name, element("div")]));
    this.rolesOfUser = cells(users);
    this.permissionsOfRole = cells(roles);
    this.usersOfRole = cells(roles);
    this.users = users.length
      ? table("All users", ["User", "Roles"], users.map((name) => [userLink(name), this.rolesOfUser.get(name)]))
      : element("p", {class: "empty"}, "There are no users.");
    const roleRow = (role) => [roleLink(role), this.permissionsOfRole.get(role), this.usersOfRole.get(role)];
    this.roles = roles.length
      ? table("All roles", ["Role", "Permissions", "Users"], roles.map(roleRow))
      : element("p", {class: "empty"}, "There are no roles.");
  }

  async fill(signal) {
    await readEach([...this.rolesOfUser], async ([user, cell]) => {
      for (const role of await readUser(user, signal)) {
        appendLink(cell, roleLink(role));
        // A user may have the root role even if that role was never created.
        appendLink(this.usersOfRole.get(role), userLink(user));
      }
    });
    await readEach([...this.permissionsOfRole], async ([role, cell]) => {
      const lines = (await readRole(role, signal)).map((one) => element("div", {}, describePermission(one)));
      replaceChildren(cell, lines.length ? lines : "None");
    });
  }
}

function appendLink(cell, link) {
  cell?.append(cell.hasChildNodes() ? ", " : "", link);
}
