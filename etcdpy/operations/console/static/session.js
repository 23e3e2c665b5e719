// The session: who is signed in. Every request, stream and dialog belongs to one session, and ends with it.
//
// The token is kept in memory only: it is gone when the page is reloaded.

/**
 * Events: `suspend` when the token is rejected, `resume` when the prompt has closed, and `change` for a new session.
 * `leave` precedes a `change` if a user was signed in, and the new session is not theirs.
 */
export const sessionEvents = new EventTarget();

/**
 * A user with a token, or nobody. `signal` is aborted when the session ends.
 *
 * `isRoot` and `expiresAt`, the token's end by the browser's clock, are as the member has last reported them.
 */
class Session {
  #ending = new AbortController();
  signal = this.#ending.signal;
  /** Returns whether the editor has unsaved text. */
  hasDraft = () => false;

  /** `isDeclined` says that the user has cancelled the prompt. It then opens only on request. */
  constructor({name = "", token = null, isRoot = false, expiresAt = Infinity, isDeclined = false}) {
    Object.assign(this, {name, token, isRoot, expiresAt, isDeclined});
  }

  /** Return whether a login continues this session. Text that was typed before authentication was enabled has no owner. */
  isContinuedBy(login) {
    return login !== undefined && (this.name ? login.name === this.name : this.hasDraft());
  }

  end() {
    this.#ending.abort();
  }
}

let current = new Session({});
let prompt = null;
let renewal = null;

export function currentSession() {
  return current;
}

/** End the current session, and start one for a login from `authenticate`. Without one, nobody is signed in. */
export function startSession(login = {}) {
  const ended = current;
  current = new Session(login);
  ended.end();
  if (ended.name && ended.name !== current.name) {
    sessionEvents.dispatchEvent(new Event("leave"));
  }
  sessionEvents.dispatchEvent(new Event("change"));
}

/** Set the function that prompts for a name and password. It resolves to a login, or to undefined if cancelled. */
export function setPrompt(handler) {
  prompt = handler;
}

/**
 * Prompt for a password after the token was rejected or has expired. All calls that need a user wait for one prompt.
 *
 * The session continues only if the same user signs in, so that an expired token does not cost typed text.
 */
export function renewSession() {
  renewal ??= promptAgain().finally(() => {
    renewal = null;
  });
  return renewal;
}

/** Wait until no prompt hides the session. */
export async function whenResumed() {
  await renewal;
}

async function promptAgain() {
  sessionEvents.dispatchEvent(new Event("suspend"));
  const login = await prompt();
  if (current.isContinuedBy(login)) {
    Object.assign(current, login);
  } else {
    startSession(login ?? {isDeclined: true});
  }
  sessionEvents.dispatchEvent(new Event("resume"));
}
