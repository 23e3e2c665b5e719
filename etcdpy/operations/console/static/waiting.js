// Tells the user that the page waits for a response. All requests and streams share one notice.

import {element} from "./dom.js";

const SLOW_MS = 3000;
const notice = element("p", {class: "notice warning waiting", role: "status"}, "Waiting for the member to respond.");
const slow = new Set();

/** Show the notice unless the returned function is called soon, and until it is called. */
export function startWaiting() {
  const timer = setTimeout(() => {
    slow.add(timer);
    // A modal dialog dims the rest of the page, and hides it from screen readers.
    (document.querySelector("dialog") ?? document.body).append(notice);
  }, SLOW_MS);
  return () => {
    clearTimeout(timer);
    slow.delete(timer);
    if (!slow.size) {
      notice.remove();
    }
  };
}
