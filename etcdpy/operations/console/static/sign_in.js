// Who is signed in: the dialog for name and password, and the button in the header.

import {onSignInNeeded, signIn, signOut} from "./api.js";
import {openDialog} from "./dialog.js";
import {button, element, field} from "./dom.js";

// The start of a message that does not say what to do.
const COMMON_NAME_REFUSED = "CommonName of client";
const COMMON_NAME_ADVICE =
  "Your browser has sent a client certificate with a common name. While authentication is enabled, the console needs a " +
  "certificate without one.";

const account = document.getElementById("account");

let userName = "";
let reopenView = () => {};
// The open dialog. All calls that need a user wait for it.
let pending = null;
// Whether the person has cancelled the dialog. It then opens only when they ask for it: a view that refreshes itself
// would open it again and again.
let isDeclined = false;

/** Connect the button and the dialog. `reopen` shows the view from its beginning, for another user. */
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

/** Return the name of the person who is signed in, "" if nobody is. */
export function currentUser() {
  return userName;
}

/** Sign out without showing the view again. */
export function forgetUser() {
  signOut();
  setUser("", false);
}

/** Return an error message with buttons that may help. `retry` repeats what has failed. */
export function errorView(error, retry) {
  const signInLabel = userName ? "Sign in as somebody else" : "Sign in";
  return element(
    "div",
    {class: "error", role: "alert"},
    element("p", {}, error.message),
    error.message.startsWith(COMMON_NAME_REFUSED) && element("p", {class: "hint"}, COMMON_NAME_ADVICE),
    element(
      "div",
      {class: "toolbar"},
      (error.needsSignIn || error.isPermissionDenied) && button(signInLabel, changeUser),
      button("Try again", retry),
    ),
  );
}

/** Ask for another user because a call was refused. Return whether the person has signed in. */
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

function setUser(name, hasDeclined) {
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
      await signIn(name, password);
      setUser(name, false);
      return true;
    },
  });
  return isSignedIn === true;
}
