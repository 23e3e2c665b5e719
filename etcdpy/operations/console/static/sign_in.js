// Signing in: the dialog for the name and password, and the button in the header.

import {onSignInNeeded, signIn, signOut} from "./api.js";
import {openDialog} from "./dialog.js";
import {button, element, field} from "./dom.js";

// The start of an error message that needs added advice, because it does not tell the user what to do.
const COMMON_NAME_REFUSED = "CommonName of client";
const COMMON_NAME_ADVICE =
  "Your browser has sent a client certificate with a common name. While authentication is enabled, the console needs a " +
  "certificate without one.";

const account = document.getElementById("account");

let userName = "";
let reopenView = () => {};
// The open dialog. All calls that need a user wait for it.
let pending = null;
// Whether the user has cancelled the dialog. If so, it opens only on request, because a view that refreshes itself
// would otherwise keep reopening it.
let isDeclined = false;

/** Set up the button and the dialog. `reopen` reloads the view after the user changes. */
export function startSignIn(reopen) {
  reopenView = reopen;
  onSignInNeeded(signInAgain);
  account.addEventListener("click", () => {
    if (userName) {
      forgetUser();
      reopenView();
    } else {
      changeUser();
    }
  });
}

/** Return the name of the signed-in user, or "" if nobody is signed in. */
export function currentUser() {
  return userName;
}

/** Sign out without reloading the view. */
export function forgetUser() {
  signOut();
  setUser("", false);
}

/**
 * Return the message for a failed read, with buttons that may help. `retry` repeats the read.
 *
 * A denied read is normal for a restricted user, so it is not shown as an error. `subject` names what was read.
 */
export function errorView(error, retry, subject = "this") {
  const signInLabel = userName ? "Sign in as somebody else" : "Sign in";
  return element(
    "div",
    error.isPermissionDenied ? {role: "note"} : {class: "error", role: "alert"},
    element("p", {}, error.isPermissionDenied ? `Your roles do not give you access to ${subject}.` : error.message),
    error.message.startsWith(COMMON_NAME_REFUSED) && element("p", {class: "hint"}, COMMON_NAME_ADVICE),
    element(
      "div",
      {class: "toolbar"},
      (error.needsSignIn || error.isPermissionDenied) && button(signInLabel, changeUser),
      button("Try again", retry),
    ),
  );
}

/** Prompt for different credentials after a call was denied. Return whether the user signed in. */
async function signInAgain() {
  if (isDeclined) {
    return false;
  }
  const isSignedIn = await openSignIn(userName && "You are no longer signed in.");
  if (!isSignedIn) {
    signOut();
    setUser("", true);
  }
  return isSignedIn;
}

async function changeUser() {
  if (await openSignIn()) {
    reopenView();
  }
}

function setUser(name, hasDeclined, roles = null) {
  document.body.classList.toggle("restricted", roles !== null && !roles.includes("root"));
  userName = name;
  isDeclined = hasDeclined;
  account.textContent = name ? `Sign out ${name}` : "Sign in";
  account.hidden = !name && !hasDeclined;
}

function openSignIn(hint = "") {
  pending ??= showDialog(hint).finally(() => {
    pending = null;
  });
  return pending;
}

async function showDialog(hint) {
  const isSignedIn = await openDialog({
    title: "Sign in",
    content: [
      hint && element("p", {class: "hint"}, hint),
      field("User name", {name: "name", value: userName, autocomplete: "username", required: true, autofocus: true}),
      field("Password", {name: "password", type: "password", autocomplete: "current-password"}),
    ],
    submitLabel: "Sign in",
    submit: async ({name, password}) => {
      const roles = await signIn(name, password);
      setUser(name, false, roles);
      return true;
    },
  });
  return isSignedIn === true;
}
