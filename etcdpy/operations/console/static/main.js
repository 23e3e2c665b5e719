// Starts the console: navigation, sign-in and the switch for edit mode.

import {element, replaceChildren} from "./dom.js";
import {CallError, isAborted} from "./errors.js";
import {link, parseLocation} from "./location.js";
import {clearNotices, warn} from "./notices.js";
import {sessionEvents} from "./session.js";
import {errorView, startSignIn} from "./sign_in.js";

const VIEWS = {
  keys: {title: "Keys", load: () => import("./keys/view.js")},
  watch: {title: "Watch", load: () => import("./watch/view.js")},
  leases: {title: "Leases", load: () => import("./leases/view.js")},
  usage: {title: "Usage", load: () => import("./usage/view.js")},
  top: {title: "Top", load: () => import("./top/view.js")},
  cluster: {title: "Cluster", load: () => import("./cluster/view.js")},
  users: {title: "Users", load: () => import("./users/view.js")},
};

let container = document.getElementById("view");
const navigation = document.getElementById("navigation");
const editMode = document.getElementById("edit-mode");

/**
 * The view that is shown now.
 *
 * A view module exports `show(container, parameters, signal)`. The signal is aborted when the user leaves the
 * view. `show` may return a function, which receives the new parameters whenever they change within the same view.
 */
let current = {name: "", leaving: new AbortController(), update: null};

async function showLocation() {
  const {name, parameters} = parseLocation(Object.keys(VIEWS)[0]);
  const view = VIEWS[name];
  if (name === current.name && current.update) {
    current.update(parameters);
    return;
  }
  current.leaving.abort();
  const opened = {name, leaving: new AbortController(), update: null};
  current = opened;
  // Each view gets its own element, so that an earlier view cannot show a late response.
  const next = element("main", {id: "view", tabindex: "-1"});
  container.replaceWith(next);
  container = next;
  const title = view ? view.title : "Not found";
  document.title = `${title} - etcdpy`;
  document.getElementById("title").textContent = title;
  for (const one of navigation.children) {
    one.ariaCurrent = one.dataset.view === name ? "page" : null;
  }
  if (!view) {
    replaceChildren(container, element("p", {class: "empty"}, "There is no such view."));
    return;
  }
  replaceChildren(container, element("p", {class: "empty"}, "Loading…"));
  try {
    const module = await view.load();
    if (current === opened) {
      replaceChildren(container);
      opened.update = await module.show(container, parameters, opened.leaving.signal);
    }
  } catch (error) {
    if (current === opened) {
      replaceChildren(container, errorView(error, reopenView, "this view"));
    }
  }
}

/** Reload the current view from scratch. */
function reopenView() {
  current.name = "";
  showLocation();
}

/** Show nothing of a session while its token is rejected, or after its end. */
function followSession() {
  sessionEvents.addEventListener("suspend", () => {
    container.remove();
    clearNotices();
  });
  sessionEvents.addEventListener("resume", () => document.querySelector("header").after(container));
  // The parameters name keys, users and searches. A visitor's link stays, so that it opens after the sign-in.
  sessionEvents.addEventListener("leave", () => window.history.replaceState(null, "", link(current.name)));
  sessionEvents.addEventListener("change", () => {
    clearNotices();
    reopenView();
  });
}

/** Show the error of an action that has failed outside a dialog, for example while it prepared one. */
function reportFailure(event) {
  const {reason: error} = event;
  if (!isAborted(error)) {
    warn(error.message);
  }
  // Any other error is a bug, and also belongs in the browser's log.
  if (isAborted(error) || error instanceof CallError) {
    event.preventDefault();
  }
}

function start() {
  for (const [name, {title}] of Object.entries(VIEWS)) {
    navigation.append(element("a", {href: link(name), "data-view": name}, title));
  }
  editMode.addEventListener("change", () => document.body.classList.toggle("editing", editMode.checked));
  document.querySelector(".skip").addEventListener("click", (event) => {
    // Following the link would replace the address of the view.
    event.preventDefault();
    container.focus();
  });
  startSignIn();
  followSession();
  window.addEventListener("unhandledrejection", reportFailure);
  window.addEventListener("hashchange", showLocation);
  showLocation();
}

start();
