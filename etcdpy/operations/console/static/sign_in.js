// Signing in: the dialog for the name and password, and the button in the header.

import {authenticate, hasNoLeader, readSession} from "./api.js";
import {nameLabel} from "./bytes.js";
import {openPrompt} from "./dialog.js";
import {button, element, field, oneAtATime} from "./dom.js";
import {sentences} from "./errors.js";
import {currentSession, renewSession, sessionEvents, setPrompt, startSession} from "./session.js";

const CHECK_MS = 5000;
// A request can extend the life of a token after the last check. The next check must have time to report that.
const GRACE_MS = CHECK_MS + 3000;
const TICK_MS = 1000;
const TYPING_PAUSE_MS = 1000;
const NO_QUORUM =
  "This member has no quorum, and nobody can sign in without one. Start the members that are down, or open the " +
  "console of another member. etcdpyctl doctor shows which members respond.";

const account = document.getElementById("account");

// The open dialog. A token can be rejected while the user is already signing in as somebody else.
let pending = null;

/** Set up the button and the dialog. */
export function startSignIn() {
  setPrompt(promptUnasked);
  account.addEventListener("click", () => (currentUser() ? startSession() : changeUser()));
  sessionEvents.addEventListener("change", showUser);
  sessionEvents.addEventListener("resume", showUser);
  keepChecking();
}

/** Return the name of the signed-in user, or "" if nobody is signed in. */
export function currentUser() {
  return currentSession().name;
}

/**
 * Return the message for a failed read, with buttons that may help. `retry` repeats the read.
 *
 * A denied read is normal for a restricted user, so it is not shown as an error. `subject` names what was read.
 */
export function errorView(error, retry, subject = "this") {
  const signInLabel = currentUser() ? "Sign in as somebody else" : "Sign in";
  return element(
    "div",
    error.isPermissionDenied ? {role: "note"} : {class: "error", role: "alert"},
    element("p", {}, error.isPermissionDenied ? `Your roles do not give you access to ${subject}.` : error.message),
    element(
      "div",
      {class: "toolbar"},
      (error.needsSignIn || error.isPermissionDenied) && button(signInLabel, changeUser),
      button("Try again", retry),
    ),
  );
}

/** Return the message for a transient error in a view that repeats its reads. */
export function retryNotice(error, effect = "") {
  return element("p", {class: "notice"}, `Trying again: ${sentences(error.message, effect)}`);
}

/** Return a box that must be ticked before a form with a password is sent over the network without TLS. */
export function plainTextConsent() {
  const box = element("input", {type: "checkbox", required: true});
  return !window.isSecureContext && element("label", {}, box, " Send it unencrypted: this address has no TLS");
}

async function changeUser() {
  const login = await openSignIn();
  if (login) {
    startSession(login);
  }
}

/** Prompt until the session continues, or may end: a draft ends with it only after a confirmation. */
async function promptUnasked() {
  const session = currentSession();
  for (;;) {
    const login = await openSignIn((session.name || session.hasDraft()) && interruptionHint());
    if (!session.hasDraft() || session.isContinuedBy(login)) {
      return login;
    }
    const isDiscarded = await openPrompt({
      title: "Discard the unsaved changes?",
      content: element("p", {}, `To keep what was typed in the editor, sign in${session.name && ` as ${nameLabel(session.name)}`}.`),
      submitLabel: "Discard",
      cancelLabel: "Back to the sign-in",
      kind: "danger apart",
      submit: () => true,
    });
    if (isDiscarded) {
      return login;
    }
  }
}

/** The user may still be typing when the prompt appears. This hint takes the focus, and keeps it until they pause. */
function interruptionHint() {
  let typedAt = performance.now();
  const onkeydown = (event) => {
    if (event.key !== "Tab") {
      typedAt = performance.now();
    } else if (performance.now() - typedAt < TYPING_PAUSE_MS) {
      event.preventDefault();
    }
  };
  return element("p", {class: "hint", tabindex: "-1", autofocus: true, onkeydown}, "You are no longer signed in.");
}

/**
 * Notice new roles and the end of a token, even if the view makes no request or the member does not respond.
 *
 * Typing, clicking and scrolling need no request, so the check reports them as a use of the token.
 */
function keepChecking() {
  let isActive = false;
  const check = oneAtATime(async () => {
    const session = currentSession();
    // A rejection opens the prompt, like any other. After other errors, the known end of the token stands.
    const reading = session.name && readSession(isActive).catch(() => ({}));
    isActive = false;
    Object.assign(session, await reading);
    showUser();
  });
  for (const type of ["keydown", "input", "pointerdown", "wheel"]) {
    window.addEventListener(type, () => (isActive = true), {capture: true, passive: true});
  }
  setInterval(check, CHECK_MS);
  setInterval(() => isActive && currentSession().expiresAt - Date.now() < GRACE_MS && check(), TICK_MS);
  // A single long timer would stand still while the computer sleeps.
  setInterval(() => Date.now() > currentSession().expiresAt + GRACE_MS && renewSession(), TICK_MS);
}

function showUser() {
  const {name, isRoot, isDeclined} = currentSession();
  document.body.classList.toggle("restricted", name !== "" && !isRoot);
  account.textContent = name ? `Sign out ${nameLabel(name)}` : "Sign in";
  account.hidden = !name && !isDeclined;
}

function openSignIn(hint = false) {
  pending ??= showDialog(hint).finally(() => {
    pending = null;
  });
  return pending;
}

/** Show a notice for as long as the member has no leader. Each check then takes some seconds. */
async function showWithoutLeader(notice) {
  do {
    notice.hidden = !(await hasNoLeader());
  } while (!notice.hidden && notice.isConnected);
}

function showDialog(hint) {
  const noQuorum = element("p", {class: "notice", role: "status", hidden: true}, NO_QUORUM);
  showWithoutLeader(noQuorum);
  return openPrompt({
    title: "Sign in",
    content: [
      hint,
      noQuorum,
      field("User name", {name: "name", value: currentUser(), autocomplete: "username", required: true}),
      field("Password", {name: "password", type: "password", autocomplete: "current-password"}),
      plainTextConsent(),
    ],
    submitLabel: "Sign in",
    submit: ({name, password}) => authenticate(name, password),
  });
}
