// Shows all users and roles, and whether authentication is enabled.

import {call} from "../api.js";
import {button, element} from "../dom.js";
import {reloadView} from "../location.js";
import {readUser} from "../permissions.js";
import {currentUser, errorView} from "../sign_in.js";
import {addRole, addUser, disableAuthentication, enableAuthentication, readPassword} from "./changes.js";
import {Tables} from "./tables.js";
import {userPage} from "./user.js";

const ROOT = "root";

/** Return the elements of the page. Users without permission to list users see only their own roles. */
export async function overview(signal) {
  const {enabled: isEnabled = false} = await call("auth/status", {}, signal);
  let lists;
  try {
    lists = await Promise.all([call("auth/user/list", {}, signal), call("auth/role/list", {}, signal)]);
  } catch (error) {
    if (!error.isPermissionDenied && !error.needsSignIn) {
      throw error;
    }
    const own = currentUser() && (await userPage(currentUser(), signal));
    return [status(isEnabled), errorView(error, reloadView, "other users"), own];
  }
  const [{users = []}, {roles = []}] = lists;
  const tables = new Tables(users, roles);
  tables.fill(signal);
  const disable = button("Disable authentication", disableAuthentication, {class: "edit-only danger"});
  return [
    status(isEnabled, isEnabled ? disable : enableControls(await missingForRoot(users, signal))),
    section("Users", button("Add user", addUser), tables.users),
    section("Roles", button("Add role", addRole), tables.roles),
  ];
}

/** Return what must be done before authentication can be enabled, or "" if it can be enabled now. */
async function missingForRoot(users, signal) {
  if (!users.includes(ROOT)) {
    return "Add a user root first.";
  }
  if (!(await readUser(ROOT, signal)).includes(ROOT)) {
    return "Grant the role root to the user root first.";
  }
  const {is_allowed: hasPassword} = await readPassword(ROOT, {signal});
  return hasPassword ? "" : "The user root has no password, so it could not sign in. Add it again with one.";
}

function status(isEnabled, ...controls) {
  return element(
    "section",
    {"aria-label": "Authentication"},
    element("h1", {}, `Authentication is ${isEnabled ? "enabled" : "disabled"}`),
    element(
      "p",
      {class: "hint"},
      isEnabled
        ? "Each request needs a user and can do what the roles of this user allow."
        : "Everybody who can reach a member can read and change all keys.",
    ),
    controls,
  );
}

function enableControls(missing) {
  return element(
    "div",
    {class: "toolbar edit-only"},
    button("Enable authentication", enableAuthentication, {disabled: Boolean(missing)}),
    element("span", {class: "hint"}, missing),
  );
}

function section(title, addButton, content) {
  addButton.classList.add("edit-only");
  const heading = element("div", {class: "heading"}, element("h2", {}, title), addButton);
  return element("section", {"aria-label": title}, heading, content);
}
