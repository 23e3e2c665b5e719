// Role permissions. Each one grants read or write access to a key or a range of keys.

import {call} from "./api.js";
import {keyLabel, prefixEnd} from "./bytes.js";
import {element, replaceChildren} from "./dom.js";
import {link} from "./location.js";
import {currentUser} from "./sign_in.js";

export const ACCESS_LABELS = {READ: "Read", WRITE: "Write", READWRITE: "Read and write"};

/** Return the names of a user's roles. */
export async function readUser(name, signal) {
  const {roles = []} = await call("auth/user/get", {name}, signal);
  return roles;
}

/** Return the permissions of a role, with byte strings as keys. */
export async function readRole(role, signal) {
  if (role === "root") {
    // Users may have this role even if it was never created.
    return [{access: "READWRITE", key: "\0", rangeEnd: "\0"}];
  }
  const {perm = []} = await call("auth/role/get", {role}, signal);
  return perm.map(({permType = "READ", key = "", range_end = ""}) => {
    return {access: permType, key: atob(key), rangeEnd: atob(range_end)};
  });
}

/** Describe a range in words, with its keys as elements. */
export function describeKeys({key, rangeEnd}) {
  const name = (bytes) => element("span", {class: "name"}, keyLabel(bytes));
  if (!rangeEnd) {
    return ["the key ", name(key)];
  }
  if (isEverything({key, rangeEnd})) {
    return ["all keys"];
  }
  if (isPrefix({key, rangeEnd})) {
    return ["keys that start with ", name(key)];
  }
  return ["keys from ", name(key), rangeEnd === "\0" ? " to the last key" : [" up to, but without, ", name(rangeEnd)]];
}

/** Describe a permission in words. */
export function describePermission(permission) {
  return [`${ACCESS_LABELS[permission.access]} `, describeKeys(permission)];
}

/**
 * Return links to the keys that the user may read. They are shown when access to other keys is denied.
 *
 * `view` is "keys", or another view with the parameter `prefix`.
 */
export function readableKeys(view, signal) {
  const container = element("div", {class: "hint"});
  fillReadableKeys(container, view, signal).catch(() => {
    // Ignore the error: the denied call already shows its own message.
  });
  return container;
}

async function fillReadableKeys(container, view, signal) {
  const roles = await readUser(currentUser(), signal);
  const permissions = (await Promise.all(roles.map((role) => readRole(role, signal)))).flat();
  const readable = permissions.filter(({access}) => access !== "WRITE");
  replaceChildren(
    container,
    element("p", {}, readable.length ? "You may read:" : "Your roles do not allow you to read any key."),
    element("ul", {}, readable.map((one) => element("li", {}, keysLink(view, one)))),
  );
}

function keysLink(view, {key, rangeEnd}) {
  const description = describeKeys({key, rangeEnd});
  const isLinked = rangeEnd ? isPrefix({key, rangeEnd}) : view === "keys";
  return isLinked ? element("a", {href: link(view, rangeEnd ? {prefix: key} : {key})}, description) : description;
}

function isEverything({key, rangeEnd}) {
  return rangeEnd === "\0" && (key === "" || key === "\0");
}

function isPrefix({key, rangeEnd}) {
  return rangeEnd === prefixEnd(key);
}
