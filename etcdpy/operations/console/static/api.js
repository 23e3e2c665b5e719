// Calls the member's JSON gateway with the permissions of the signed-in user.
//
// The token is kept in memory only: it is gone when the page is reloaded.

import {prefixEnd} from "./bytes.js";

const DEADLINE_EXCEEDED = 4;
const PERMISSION_DENIED = 7;
const UNAVAILABLE = 14;
const UNAUTHENTICATED = 16;
// These errors have other codes, but also need a sign-in: the token is missing, or was signed before users changed.
const SIGN_IN_MESSAGES = ["etcdserver: user name is empty", "etcdserver: revision of auth store is old"];

/** Browsers allow 6 connections per server. Views that read in bulk must leave some free for other calls. */
export const READS_MAX = 4;

let token = null;
let requestSignIn = () => Promise.resolve(false);

/** An error response, with etcd's message. */
class CallError extends Error {
  constructor(code, message) {
    super(message);
    this.name = "CallError";
    this.code = code;
  }

  get needsSignIn() {
    return this.code === UNAUTHENTICATED || SIGN_IN_MESSAGES.includes(this.message);
  }

  get isPermissionDenied() {
    return this.code === PERMISSION_DENIED;
  }
}

/** Return whether an error is transient: the member is restarting, or the cluster has no leader. */
export function isTemporary(error) {
  return error instanceof TypeError || [DEADLINE_EXCEEDED, UNAVAILABLE].includes(error.code);
}

/** Set the function that prompts for a name and password. It resolves to whether the user signed in. */
export function onSignInNeeded(handler) {
  requestSignIn = handler;
}

/**
 * Call a method of the gateway, for example `kv/range`, and return its response.
 *
 * `timeoutMs` requires `signal`. Time that the user spends signing in does not count towards the timeout.
 */
export async function call(method, request = {}, signal = undefined, timeoutMs = 0) {
  return post(`/v3/${method}`, request, {signal, timeoutMs}, (response) => response.json());
}

/** Call a gateway method on another member. `durationMs` is the round-trip time between the two members. */
export async function callMember(memberId, method, request = {}, signal = undefined, timeoutMs = 0) {
  return post(`members/${memberId}/${method}`, request, {signal, timeoutMs}, async (response) => ({
    response: await response.json(),
    durationMs: Number(response.headers.get("Server-Timing").split("dur=")[1]),
  }));
}

/** Call a method of the console's own server-side API. */
export async function callConsole(method, request = {}, signal = undefined, timeoutMs = 0) {
  return post(method, request, {signal, timeoutMs}, (response) => response.json());
}

/** Call a method of the gateway that returns a stream, and yield its messages. */
export async function* stream(method, request, signal) {
  // Read the first message as part of the call, because it may say that the user has to sign in.
  const {first, messages} = await post(`/v3/${method}`, request, {signal}, async (response) => {
    const messages = readMessages(response.body);
    return {first: await messages.next(), messages};
  });
  if (!first.done) {
    yield first.value;
    yield* messages;
  }
}

async function* readMessages(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  try {
    for (;;) {
      const {done, value} = await reader.read();
      if (done) {
        return;
      }
      const lines = (rest + value).split("\n");
      rest = lines.pop();
      for (const line of lines) {
        const {result, error} = JSON.parse(line);
        if (error) {
          throw new CallError(error.code, error.message);
        }
        if (result.created && result.canceled) {
          throw watchError(result.cancel_reason);
        }
        yield result;
      }
    }
  } finally {
    await reader.cancel().catch(() => {});
  }
}

/** Return the error for a rejected watch. The cancel reason contains the status code's name and the message. */
function watchError(reason) {
  const [, code, message] = /^rpc error: code = (\w+) desc = (.*)$/s.exec(reason) ?? [null, "", reason];
  return new CallError({PermissionDenied: PERMISSION_DENIED, Unauthenticated: UNAUTHENTICATED}[code] ?? 0, message);
}

/** Sign in and keep the token for all later calls. Return the user's roles, or null if they cannot be read. */
export async function signIn(name, password) {
  const response = await send("/v3/auth/authenticate", {name, password});
  token = (await response.json()).token;
  try {
    // `call` could wait for the sign-in that is in progress.
    const {roles = []} = await (await send("/v3/auth/user/get", {name})).json();
    return roles;
  } catch {
    return null;
  }
}

/** Forget the token. */
export function signOut() {
  token = null;
}

async function post(path, request, {signal, timeoutMs = 0}, read) {
  for (;;) {
    const usedToken = token;
    const limited = timeoutMs ? AbortSignal.any([signal, AbortSignal.timeout(timeoutMs)]) : signal;
    try {
      return await read(await send(path, request, limited));
    } catch (error) {
      if (!(error instanceof CallError && error.needsSignIn)) {
        throw error;
      }
      // The member has refused the call before executing it, so it may be repeated.
      // Another call may have obtained a new token in the meantime.
      if (token === usedToken && !(await requestSignIn())) {
        throw new CallError(UNAUTHENTICATED, "You are not signed in.");
      }
      signal?.throwIfAborted();
    }
  }
}

async function send(path, request, signal) {
  const response = await fetch(path, {
    method: "POST",
    headers: {
      "Content-Type": "application/json",
      // The browser may resend the request if the connection drops. The member accepts each id only once.
      "X-Console-Request": crypto.getRandomValues(new Uint32Array(4)).join("-"),
      ...(token === null ? {} : {Authorization: token}),
    },
    body: JSON.stringify(request),
    credentials: "same-origin", // for a client certificate; there are no cookies
    signal,
  }).catch((error) => {
    throw error instanceof TypeError ? new CallError(UNAVAILABLE, "The member does not respond.") : error;
  });
  if (!response.ok) {
    throw await readError(response);
  }
  return response;
}

async function readError(response) {
  const text = await response.text();
  try {
    const {code, message} = JSON.parse(text);
    return new CallError(code, message);
  } catch {
    return new CallError(0, text.trim() || `The server responded with status ${response.status}.`);
  }
}

/** Encode a byte string for a request. */
export const encodeBytes = btoa;

/** Return the fields of a request for all keys with a prefix. */
export function prefixRange(prefix) {
  return {key: encodeBytes(prefix || "\0"), range_end: encodeBytes(prefixEnd(prefix))};
}
