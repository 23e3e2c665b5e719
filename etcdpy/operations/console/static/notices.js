// Messages at the bottom of the page, which say how an action has ended.

import {button, element} from "./dom.js";

const SHOWN_MS = 6000;
const notices = document.getElementById("notices");

/** Show a message for some seconds. */
export function notify(message) {
  const notice = notices.appendChild(element("p", {}, message));
  setTimeout(() => notice.remove(), SHOWN_MS);
}

/** Show a message until the user dismisses it. Return its element. */
export function warn(message) {
  const notice = element("p", {role: "alert"}, message, button("Dismiss", () => notice.remove()));
  return notices.appendChild(notice);
}

export function clearNotices() {
  notices.replaceChildren();
}
