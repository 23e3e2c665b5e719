// Starts the console: navigation, sign-in and the switch for edit mode.

// All views are loaded at the start. A browser never repeats an import that has failed while the member was down.
import * as cluster from "./cluster/view.js";
import {element, focusOn, replaceChildren} from "./dom.js";
import {CallError, isAborted} from "./errors.js";
import * as keys from "./keys/view.js";
import * as leases from "./leases/view.js";
import {checkNumbers, link, parseLocation} from "./location.js";
import {clearNotices, warn} from "./notices.js";
import {sessionEvents} from "./session.js";
import {errorView, startSignIn} from "./sign_in.js";
import * as top from "./top/view.js";
import * as usage from "./usage/view.js";
import * as users from "./users/view.js";
import * as watch from "./watch/view.js";

const VIEWS = {
  keys: {title: "Keys", show: keys.show},
  watch: {title: "Watch", show: watch.show},
  leases: {title: "Leases", show: leases.show},
  usage: {title: "Usage", show: usage.show},
  top: {title: "Top", show: top.show},
  cluster: {title: "Cluster", show: cluster.show},
  users: {title: "Users", show: users.show},
};

let container = document.getElementById("view");
const navigation = document.getElementById("navigation");
const editMode = document.getElementById("edit-mode");

/**
 * The view that is shown now.
 *
 * A view module exports `show(container, parameters, signal, fail)`. The signal is aborted when the user leaves the
 * view. `fail(error)` replaces the view with an error. `show` may return a function, which receives the parameters
 * when they change within the same view, and after each change of the store.
 */
let current = {name: "", leaving: new AbortController(), update: null};

function showLocation() {
  const {name, parameters} = parseLocation(Object.keys(VIEWS)[0]);
  const isUpdate = name === current.name && current.update;
  const opened = isUpdate ? current : clearView(name);
  function fail(error) {
    if (!opened.leaving.signal.aborted) {
      clearView(name);
      replaceChildren(container, errorView(error, reopenView, "this view"));
    }
  }
  try {
    checkNumbers(parameters);
    if (isUpdate) {
      opened.update(parameters);
    } else if (Object.hasOwn(VIEWS, name)) {
      opened.update = VIEWS[name].show(container, parameters, opened.leaving.signal, fail);
    } else {
      replaceChildren(container, element("p", {class: "empty"}, "There is no such view."));
    }
  } catch (error) {
    fail(error);
  }
}

/** Leave the current view, and prepare an empty page for another. Return the new `current`. */
function clearView(name) {
  current.leaving.abort();
  current = {name, leaving: new AbortController(), update: null};
  const hadFocus = container.contains(document.activeElement);
  // Each view gets its own element, so that an earlier view cannot show a late response.
  const next = element("main", {id: "view", tabindex: "-1"});
  container.replaceWith(next);
  container = next;
  if (hadFocus) {
    focusOn(container);
  }
  const title = VIEWS[name]?.title ?? "Not found";
  document.title = `${title} - etcdpy`;
  document.getElementById("title").textContent = title;
  for (const one of navigation.children) {
    one.ariaCurrent = one.dataset.view === name ? "page" : null;
  }
  return current;
}

function setEditing(isOn) {
  editMode.checked = isOn;
  document.body.classList.toggle("editing", isOn);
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
  sessionEvents.addEventListener("leave", () => setEditing(false));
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
  editMode.addEventListener("change", () => setEditing(editMode.checked));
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
