// Changes users, roles and authentication. Each function returns whether the change was made.

import {call, encodeBytes, signIn} from "../api.js";
import {confirmAction, openDialog} from "../dialog.js";
import {element, field, labelled, notify} from "../dom.js";
import {navigate} from "../location.js";
import {describeKeys} from "../permissions.js";
import {currentUser, forgetUser} from "../sign_in.js";
import {openRole, openUser} from "./links.js";
import {readPermission, permissionFields} from "./permission_fields.js";

export async function addUser() {
  const passwords = passwordFields();
  const withoutPassword = element("input", {
    type: "checkbox",
    onchange: () => {
      for (const input of passwords.flatMap((one) => Array.from(one.querySelectorAll("input")))) {
        input.disabled = withoutPassword.checked;
      }
    },
  });
  const label = "No password: for programs with a client certificate";
  return openDialog({
    title: "Add user",
    content: [
      field("User name", {name: "name", required: true, autocomplete: "off", spellcheck: "false"}),
      passwords,
      element("label", {}, withoutPassword, ` ${label}`),
    ],
    submitLabel: "Add",
    submit: async ({name, password, repeated}) => {
      checkPassword(password, repeated);
      await call("auth/user/add", password === undefined ? {name, options: {no_password: true}} : {name, password});
      openUser(name);
      return true;
    },
  });
}

export async function changePassword(name) {
  return openDialog({
    title: `Change the password of ${name}`,
    content: passwordFields(),
    submitLabel: "Change",
    submit: async ({password, repeated}) => {
      checkPassword(password, repeated);
      await call("auth/user/changepw", {name, password});
      if (name === currentUser()) {
        // The change has invalidated all of the user's tokens.
        await signIn(name, password);
      }
      notify("Changed the password.");
      return true;
    },
  });
}

export function deleteUser(name) {
  return confirmAction({
    title: `Delete user ${name}?`,
    message: "Programs and people that use this name are signed out.",
    label: "Delete",
    action: async () => {
      await call("auth/user/delete", {name});
      navigate("users");
    },
  });
}

export async function grantRole(user, granted) {
  const {roles = []} = await call("auth/role/list");
  // The root role may be granted before it exists.
  const choices = Array.from(new Set([...roles, "root"])).filter((role) => !granted.includes(role));
  const select = element("select", {name: "role"}, choices.map((role) => element("option", {}, role)));
  return openDialog({
    title: `Grant a role to ${user}`,
    content: labelled("Role", select),
    submitLabel: "Grant",
    submit: async ({role}) => {
      await call("auth/user/grant", {user, role});
      return true;
    },
  });
}

export function revokeRole(name, role) {
  return confirmAction({
    title: `Revoke role ${role}?`,
    message: `${name} loses the permissions of this role.`,
    label: "Revoke",
    action: () => call("auth/user/revoke", {name, role}),
  });
}

export async function addRole() {
  return openDialog({
    title: "Add role",
    content: field("Role name", {name: "name", required: true, autocomplete: "off", spellcheck: "false"}),
    submitLabel: "Add",
    submit: async ({name}) => {
      await call("auth/role/add", {name});
      openRole(name);
      return true;
    },
  });
}

export function deleteRole(role) {
  return confirmAction({
    title: `Delete role ${role}?`,
    message: "All users who have it lose its permissions.",
    label: "Delete",
    action: async () => {
      await call("auth/role/delete", {role});
      navigate("users");
    },
  });
}

export async function grantPermission(name) {
  return openDialog({
    title: `Grant a permission to ${name}`,
    content: permissionFields(),
    submitLabel: "Grant",
    submit: async (fields) => {
      const {access, key, rangeEnd} = readPermission(fields);
      const perm = {permType: access, key: encodeBytes(key), range_end: encodeBytes(rangeEnd)};
      await call("auth/role/grant", {name, perm});
      return true;
    },
  });
}

export function revokePermission(role, {key, rangeEnd}) {
  return confirmAction({
    title: "Revoke permission?",
    message: [`Users with the role ${role} lose access to `, describeKeys({key, rangeEnd}), "."],
    label: "Revoke",
    action: () => call("auth/role/revoke", {role, key: encodeBytes(key), range_end: encodeBytes(rangeEnd)}),
  });
}

export function enableAuthentication() {
  return confirmAction({
    title: "Enable authentication?",
    message: "Each request will need a user, also those of programs that use the cluster now. You will have to sign in: make sure that you know the password of root.",
    label: "Enable",
    action: () => call("auth/enable"),
  });
}

export function disableAuthentication() {
  return confirmAction({
    title: "Disable authentication?",
    message: "Everybody who can reach a member will be able to read and change all keys.",
    label: "Disable",
    typed: "disable",
    action: async () => {
      await call("auth/disable");
      forgetUser();
    },
  });
}

function passwordFields() {
  const properties = {type: "password", autocomplete: "new-password", required: true};
  return [
    field("New password", {...properties, name: "password"}),
    field("Repeat the password", {...properties, name: "repeated"}),
  ];
}

function checkPassword(password, repeated) {
  if (password !== repeated) {
    throw new Error("The passwords differ.");
  }
}
