// The users view: the authentication status, users with their roles, and roles with their permissions.

import {toText} from "../bytes.js";
import {element} from "../dom.js";
import {load} from "../loading.js";
import {link} from "../location.js";
import {overview} from "./overview.js";
import {rolePage} from "./role.js";
import {userPage} from "./user.js";

/** Show the view. The `user` or `role` parameter selects a single user or role. */
export function show(container, parameters, signal) {
  load(container, () => content(parameters, signal), {signal});
}

async function content({user, role}, signal) {
  if (!user && !role) {
    return overview(signal);
  }
  const back = element("div", {}, element("a", {href: link("users")}, "All users and roles"));
  return [back, await (user ? userPage(toText(user), signal) : rolePage(toText(role), signal))];
}
