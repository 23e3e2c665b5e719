// Links to user and role pages. User and role names are text, whereas view parameters are byte strings.

import {fromText, nameLabel} from "../bytes.js";
import {element} from "../dom.js";
import {link, navigate} from "../location.js";

export function userLink(name) {
  return element("a", {href: link("users", {user: fromText(name)})}, nameLabel(name));
}

export function roleLink(name) {
  return element("a", {href: link("users", {role: fromText(name)})}, nameLabel(name));
}

export function openUser(name) {
  navigate("users", {user: fromText(name)});
}

export function openRole(name) {
  navigate("users", {role: fromText(name)});
}
