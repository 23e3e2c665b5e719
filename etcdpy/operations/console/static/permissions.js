// Role permissions. Each one grants read or write access to a key or a range of keys.

import {call} from "./api.js";
import {keyLabel, prefixEnd} from "./bytes.js";
import {element, replaceChildren} from "./dom.js";
import {link} from "./location.js";
import {currentUser, errorView} from "./sign_in.js";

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

/** Return whether the ranges of two permissions have a key in common. */
export function overlaps(first, second) {
  const endsAfter = ({key, rangeEnd}, start) => rangeEnd === "\0" || start < (rangeEnd || `${key}\0`);
  return endsAfter(first, second.key) && endsAfter(second, first.key);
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
 * Like `errorView`, for a read of the keys under `parameters.prefix`. A denial has links to the keys that the user may read.
 *
 * The links lead to `view`, with the other `parameters`.
 */
export function prefixErrorView(error, retry, {view, parameters, signal}) {
  const links = error.isPermissionDenied && element("div", {class: "hint"});
  if (links) {
    fillReadableKeys(links, view, parameters, signal).catch(() => {
      // Ignore the error: the denied call already shows its own message.
    });
  }
  return [errorView(error, retry, parameters.prefix ? "all keys with this prefix" : "all keys"), links];
}

async function fillReadableKeys(container, view, parameters, signal) {
  const roles = await readUser(currentUser(), signal);
  const permissions = (await Promise.all(roles.map((role) => readRole(role, signal)))).flat();
  const readable = permissions.filter(({access}) => access !== "WRITE");
  replaceChildren(
    container,
    element("p", {}, readable.length ? "You may read:" : "Your roles do not allow you to read any key."),
    element("ul", {}, readable.map((one) => element("li", {}, keysLink(view, parameters, one)))),
  );
}

function keysLink(view, parameters, {key, rangeEnd}) {
  const description = describeKeys({key, rangeEnd});
  const isLinked = rangeEnd ? isPrefix({key, rangeEnd}) : view === "keys";
  return isLinked ? element("a", {href: link(view, rangeEnd ? {...parameters, prefix: key} : {key})}, description) : description;
}

function isEverything({key, rangeEnd}) {
  return rangeEnd === "\0" && (key === "" || key === "\0");
}

function isPrefix({key, rangeEnd}) {
  return rangeEnd === prefixEnd(key);
}
