// Changes users, roles and authentication. Each function returns the outcome of `confirmChange`.
//
// etcd has no transactions for accounts. A dialog therefore reads what it describes when it opens, and once more
// right before the change.

import {authenticate, call, callConsole, change, encodeBytes, readEach} from "../api.js";
import {nameLabel} from "../bytes.js";
import {confirmChange} from "../dialog.js";
import {element, field, labelled} from "../dom.js";
import {sentences} from "../errors.js";
import {navigate, reloadView} from "../location.js";
import {notify} from "../notices.js";
import {ACCESS_LABELS, describeKeys, describePermission, overlaps, readRole, readUser} from "../permissions.js";
import {currentSession, startSession} from "../session.js";
import {plainTextConsent} from "../sign_in.js";
import {openRole, openUser} from "./links.js";
import {permissionFields, readPermission} from "./permission_fields.js";

const ROOT = "root";
const NAME_FIELD = {name: "name", required: true, autocomplete: "off", spellcheck: "false"};

export function addUser() {
  const passwords = passwordFields();
  const withoutPassword = element("input", {
    type: "checkbox",
    onchange: () => {
      for (const input of passwords.flatMap((one) => Array.from(one.querySelectorAll("input")))) {
        input.disabled = withoutPassword.checked;
      }
    },
  });
  return confirmChange({
    title: "Add user",
    content: [
      field("User name", NAME_FIELD),
      passwords,
      element("label", {}, withoutPassword, " No password: for programs with a client certificate"),
    ],
    submitLabel: "Add",
    kind: "primary",
    action: async ({name, password, repeated}) => {
      checkPassword(password, repeated);
      await change("auth/user/add", password === undefined ? {name, options: {no_password: true}} : {name, password});
      openUser(name);
      return `Added the user ${nameLabel(name)}.`;
    },
  });
}

export function changePassword(name) {
  return confirmChange({
    title: `Change the password of ${nameLabel(name)}`,
    content: [element("p", {}, "Programs and people that use this name are signed out."), passwordFields()],
    submitLabel: "Change",
    kind: "primary",
    action: async ({password, repeated}) => {
      checkPassword(password, repeated);
      if (!(await readPassword(name)).is_allowed) {
        // etcd would report a success, but set no password.
        throw new Error("This user was added without a password, and cannot get one. Delete the user and add it again.");
      }
      await change("auth/user/changepw", {name, password});
      const session = currentSession();
      if (name === session.name) {
        // The change has invalidated the token. If this fails, the next request prompts for the password.
        await authenticate(name, password).then((login) => Object.assign(session, login), () => {});
      }
      return "Changed the password.";
    },
  });
}

export async function deleteUser(name) {
  const roles = await readUser(name);
  return confirmChange({
    title: `Delete user ${nameLabel(name)}?`,
    content: element(
      "p",
      {},
      roles.length > 0 && `The user has these roles: ${roles.map(nameLabel).join(", ")}. `,
      name === currentSession().name ? "This is your own account, so you are signed out." : "Programs and people that use this name are signed out.",
    ),
    submitLabel: "Delete",
    shown: roles,
    reread: () => readUser(name),
    action: async () => {
      await change("auth/user/delete", {name});
      navigate("users");
      if (name === currentSession().name) {
        startSession();
      }
      return "Deleted the user.";
    },
  });
}

export async function grantRole(user, granted) {
  const {roles = []} = await call("auth/role/list");
  // The root role may be granted before it exists.
  const choices = Array.from(new Set([...roles, ROOT])).filter((role) => !granted.includes(role));
  if (!choices.length) {
    notify("The user already has every role.");
    return null;
  }
  const options = choices.map((role) => element("option", {value: role}, nameLabel(role)));
  const select = element("select", {required: true}, element("option", {value: ""}, "Choose a role"), options);
  return confirmChange({
    title: `Grant a role to ${nameLabel(user)}`,
    content: labelled("Role", select),
    submitLabel: "Grant",
    kind: "primary",
    action: async () => {
      const role = select.value;
      await change("auth/user/grant", {user, role});
      return `Granted the role ${nameLabel(role)}.`;
    },
  });
}

export function revokeRole(name, role) {
  return confirmChange({
    title: `Revoke role ${nameLabel(role)}?`,
    content: element("p", {}, `${nameLabel(name)} loses the permissions of this role.`),
    submitLabel: "Revoke",
    action: async () => {
      await change("auth/user/revoke", {name, role});
      return "Revoked the role.";
    },
  });
}

export function addRole() {
  return confirmChange({
    title: "Add role",
    content: field("Role name", NAME_FIELD),
    submitLabel: "Add",
    kind: "primary",
    action: async ({name}) => {
      await change("auth/role/add", {name});
      openRole(name);
      return `Added the role ${nameLabel(name)}.`;
    },
  });
}

export async function deleteRole(role) {
  const read = () => Promise.all([readRole(role), readUsersWith(role)]);
  const [permissions, users] = await read();
  return confirmChange({
    title: `Delete role ${nameLabel(role)}?`,
    content: [
      element("p", {}, users.length ? `These users have it: ${users.map(nameLabel).join(", ")}.` : "No user has it."),
      permissions.length ? permissionList("It allows:", permissions) : element("p", {}, "It has no permissions."),
    ],
    submitLabel: "Delete",
    shown: [permissions, users],
    reread: read,
    action: async () => {
      await change("auth/role/delete", {role});
      navigate("users");
      return "Deleted the role.";
    },
  });
}

/** Return the names of the users who have a role. */
async function readUsersWith(role) {
  const {users = []} = await call("auth/user/list");
  const roles = await readEach(users, readUser);
  return users.filter((_, index) => roles[index].includes(role));
}

/** Grant a permission. If it would replace one that allows something else, a second dialog asks first. */
export async function grantPermission(role) {
  let wanted = null;
  let replaced = [];
  let before = [];
  const hasSameRange = ({key, rangeEnd}) => key === wanted.key && rangeEnd === wanted.rangeEnd;
  const allowsMore = ({access}) => ![access, "READWRITE"].includes(wanted.access);
  const grant = async () => {
    const perm = {permType: wanted.access, key: encodeBytes(wanted.key), range_end: encodeBytes(wanted.rangeEnd)};
    await change("auth/role/grant", {name: role, perm});
    const isWider = before.some((other) => !hasSameRange(other) && allowsMore(other) && overlaps(other, wanted));
    const rest = `Another permission still lets the role ${wanted.access === "READ" ? "write" : "read"} keys in this range.`;
    return isWider ? `Granted the permission. ${rest}` : "Granted the permission.";
  };
  // etcd replaces only the first permission with the same start key. Any other would stay beside the new one.
  const replace = async () => {
    if (replaced.length === 1 && replaced[0] === before.find(({key}) => key === wanted.key)) {
      return grant();
    }
    await change("auth/role/revoke", {role, key: encodeBytes(wanted.key), range_end: encodeBytes(wanted.rangeEnd)});
    return grant().catch(({message}) => {
      throw new Error(sentences(message, "The old permission is already revoked. Cancel, and grant the new one again."));
    });
  };
  const outcome = await confirmChange({
    title: `Grant a permission to ${nameLabel(role)}`,
    content: permissionFields(),
    submitLabel: "Grant",
    kind: "primary",
    action: async (fields) => {
      wanted = readPermission(fields);
      before = await readRole(role);
      replaced = before.filter((other) => hasSameRange(other) && allowsMore(other));
      return !replaced.length && grant();
    },
  });
  if (!outcome?.isDone || !replaced.length) {
    return outcome;
  }
  return confirmChange({
    title: "Replace permission?",
    content: element("p", {}, "The role has ", describePermission(replaced[0]), `. It will have ${ACCESS_LABELS[wanted.access]} instead.`),
    submitLabel: "Replace",
    kind: "danger apart",
    shown: before,
    reread: () => readRole(role),
    action: replace,
  });
}

export async function revokePermission(role, {key, rangeEnd}) {
  // A role can have several permissions for one range, and they are revoked together.
  const read = async () => (await readRole(role)).filter((one) => one.key === key && one.rangeEnd === rangeEnd);
  const permissions = await read();
  if (!permissions.length) {
    notify(["The role no longer has a permission for ", describeKeys({key, rangeEnd}), "."]);
    reloadView();
    return {isDone: true, isUnknown: false};
  }
  return confirmChange({
    title: "Revoke permission?",
    content: permissionList(`Users with the role ${nameLabel(role)} lose:`, permissions),
    submitLabel: "Revoke",
    shown: permissions,
    reread: read,
    action: async () => {
      await change("auth/role/revoke", {role, key: encodeBytes(key), range_end: encodeBytes(rangeEnd)});
      return "Revoked the permission.";
    },
  });
}

/** Enable authentication and sign in as root. Whoever does not know that password would lock everybody out. */
export function enableAuthentication() {
  return confirmChange({
    title: "Enable authentication?",
    content: [
      element("p", {}, "Each request will need a user, also those of programs that use the cluster now."),
      field("Password of root", {name: "password", type: "password", autocomplete: "current-password"}),
      plainTextConsent(),
    ],
    submitLabel: "Enable",
    action: async ({password}) => {
      if (!(await readPassword(ROOT, {password})).matches) {
        throw new Error("This is not the password of root. Nothing was changed.");
      }
      await change("auth/enable");
      startSession(await authenticate(ROOT, password).catch(() => ({})));
      return "Enabled authentication.";
    },
  });
}

export function disableAuthentication() {
  return confirmChange({
    title: "Disable authentication?",
    content: element("p", {}, "Everybody who can reach a member will be able to read and change all keys."),
    submitLabel: "Disable",
    typed: "disable",
    action: async () => {
      await change("auth/disable");
      startSession();
      return "Disabled authentication.";
    },
  });
}

/** Return whether the user may have a password (`is_allowed`), and whether it `matches` the given one. */
export function readPassword(name, {password, signal} = {}) {
  return callConsole("password", {name, password}, signal);
}

function permissionList(introduction, permissions) {
  return [element("p", {}, introduction), element("ul", {}, permissions.map((one) => element("li", {}, describePermission(one))))];
}

function passwordFields() {
  const properties = {type: "password", autocomplete: "new-password", required: true};
  return [
    field("New password", {...properties, name: "password"}),
    field("Repeat the password", {...properties, name: "repeated"}),
    plainTextConsent(),
  ].filter(Boolean);
}

function checkPassword(password, repeated) {
  if (password !== repeated) {
    throw new Error("The passwords differ.");
  }
}
