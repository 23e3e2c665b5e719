// Calls the member's JSON gateway with the permissions of the current session.
//
// All addresses are relative, because a reverse proxy may serve the member below a path.

import {prefixEnd} from "./bytes.js";
import {CallError, DEADLINE_EXCEEDED, UNAUTHENTICATED, UNAVAILABLE, UnknownResult, isAborted} from "./errors.js";
import {currentSession, renewSession} from "./session.js";
import {startWaiting} from "./waiting.js";

/** The timeout of calls whose duration grows with the data. */
export const NO_TIMEOUT = 0;

// Browsers allow 6 connections per server. Views that read in bulk must leave some free for other calls.
const READS_MAX = 4;
// A working member gives up on a request after 7 s, and says why.
const TIMEOUT_MS = 30_000;
const NO_RESPONSE = "The member does not respond.";
// With this header, a member without a leader refuses at once. Otherwise it would time out with an unknown result.
const NEEDS_LEADER = {"Grpc-Metadata-Hasleader": "true"};
// Only the leader knows the remaining time of a lease, and even the reads of users and roles go through the Raft log.
const LEADER_METHODS = /^(?:auth\/|lease\/(?!leases))/;
// A request that is refused in this way is repeated for longer than an election takes.
const LEADER_ATTEMPTS = 8;
const LEADER_PAUSE_MS = 500;
const GRPC_CODE_MAX = 16;

/**
 * Call a method of the gateway that changes nothing, for example `kv/range`, and return its response.
 *
 * Time that the user spends signing in does not count towards the timeout.
 */
export function call(method, request = {}, signal = undefined, timeoutMs = TIMEOUT_MS) {
  const headers = LEADER_METHODS.test(method) ? NEEDS_LEADER : {};
  return post(`../v3/${method}`, request, {signal, timeoutMs, headers});
}

/** Like `call`, on another member. `durationMs` is the round-trip time between the two members. */
export function callMember(memberId, method, request = {}, signal = undefined, timeoutMs = TIMEOUT_MS) {
  const read = async (response) => ({
    response: await response.json(),
    durationMs: Number(response.headers.get("Server-Timing").split("dur=")[1]),
  });
  return post(`members/${memberId}/${method}`, request, {signal, timeoutMs, read});
}

/** Call a method of the console's own server-side API. */
export function callConsole(method, request = {}, signal = undefined, timeoutMs = TIMEOUT_MS) {
  return post(method, request, {signal, timeoutMs});
}

/**
 * Call a method that changes something, on the serving member or on `memberId`, and return its response.
 *
 * Throws a CallError only if nothing has changed. Otherwise it throws an UnknownResult.
 */
export async function change(method, request = {}, {memberId = null, timeoutMs = TIMEOUT_MS, needsLeader = true} = {}) {
  const path = memberId === null ? `../v3/${method}` : `members/${memberId}/${method}`;
  try {
    return await post(path, request, {timeoutMs, headers: needsLeader ? NEEDS_LEADER : {}});
  } catch (error) {
    if (error.isRefusal) {
      throw error;
    }
    throw new UnknownResult(isAborted(error) ? "The session has ended before the response." : error.message);
  }
}

/** Return the results of `read` for all items, with a few requests at a time. */
export async function readEach(items, read) {
  const results = [];
  for (let start = 0; start < items.length; start += READS_MAX) {
    results.push(...(await Promise.all(items.slice(start, start + READS_MAX).map((item) => read(item)))));
  }
  return results;
}

/** Call a method of the gateway that returns a stream, and yield its messages. */
export async function* stream(method, request, signal) {
  // Read the first message as part of the call, because it may say that the user has to sign in.
  const read = async (response) => {
    const messages = readMessages(response.body);
    return {first: await messages.next(), messages};
  };
  const {first, messages} = await post(`../v3/${method}`, request, {signal, timeoutMs: NO_TIMEOUT, read});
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
      yield* lines.map(parseStreamMessage);
    }
  } finally {
    await reader.cancel().catch(() => {});
  }
}

/** Return the result in a message of a stream, or throw its error. A WebSocket's first error is not nested. */
export function parseStreamMessage(text) {
  const {result, error, ...status} = JSON.parse(text);
  if (!result) {
    const {code, message} = error ?? status;
    throw new CallError(code, message);
  }
  return result;
}

/** Check a password, and return a login for `startSession`. */
export async function authenticate(name, password) {
  const {token} = await send("../v3/auth/authenticate", {name, password}, {headers: NEEDS_LEADER});
  return {name, token, ...decodeSession(await send("session", {}, {token}))};
}

/** Return `isRoot` and `expiresAt` of the current session. Only `isActive` extends the life of a simple token. */
export async function readSession(isActive) {
  return decodeSession(await (isActive ? callConsole("session/extend") : callConsole("session")));
}

function decodeSession({is_root: isRoot, seconds_left: secondsLeft}) {
  // Unlike `performance.now()`, this clock also advances while the computer sleeps.
  return {isRoot, expiresAt: Date.now() + 1000 * (secondsLeft ?? Infinity)};
}

/** Return whether the member is known to have no leader. This needs no user. */
export function hasNoLeader() {
  return send("../v3/auth/status", {}, {headers: NEEDS_LEADER}).then(() => false, (error) => error.hasNoLeader);
}

/** Send a request as the current user, and never as a later one. */
async function post(path, request, options) {
  const session = currentSession();
  const signal = AbortSignal.any([session.signal, options.signal].filter(Boolean));
  for (;;) {
    const {token} = session;
    try {
      return await send(path, request, {...options, token, signal});
    } catch (error) {
      if (!error.needsSignIn) {
        throw error;
      }
    }
    // The member has refused the call before executing it, so it may be repeated.
    // Another call may have obtained a new token in the meantime.
    if (!session.isDeclined && !signal.aborted && token === session.token) {
      await renewSession();
    }
    options.signal?.throwIfAborted();
    if (session.isDeclined || session.signal.aborted) {
      throw new CallError(UNAUTHENTICATED, session.isDeclined ? "You are not signed in." : "The session has ended.");
    }
  }
}

function send(path, request, options) {
  return sendDuringElection(path, request, options).finally(startWaiting());
}

async function sendDuringElection(path, request, options) {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await sendOnce(path, request, options);
    } catch (error) {
      if (!error.hasNoLeader || attempt === LEADER_ATTEMPTS) {
        throw error;
      }
    }
    await new Promise((resolve) => setTimeout(resolve, LEADER_PAUSE_MS));
  }
}

async function sendOnce(path, request, {token = null, signal, timeoutMs = TIMEOUT_MS, headers = {}, read = (one) => one.json()}) {
  try {
    const response = await fetch(path, {
      method: "POST",
      headers: {
        "Content-Type": "application/json",
        // The browser may resend the request if the connection drops. The member accepts each id only once.
        "X-Console-Request": crypto.getRandomValues(new Uint32Array(4)).join("-"),
        ...(token === null ? {} : {Authorization: token}),
        ...headers,
      },
      body: JSON.stringify(request),
      credentials: "same-origin", // for a client certificate; there are no cookies
      signal: AbortSignal.any([signal, timeoutMs && AbortSignal.timeout(timeoutMs)].filter(Boolean)),
    });
    if (!response.ok) {
      throw await readError(response);
    }
    return await read(response);
  } catch (error) {
    signal?.throwIfAborted();
    if (error instanceof CallError) {
      throw error;
    }
    throw new CallError(error instanceof TypeError ? UNAVAILABLE : DEADLINE_EXCEEDED, NO_RESPONSE);
  }
}

async function readError(response) {
  const text = await response.text();
  try {
    const {code, message} = JSON.parse(text);
    if (code > 0 && code <= GRPC_CODE_MAX) {
      return new CallError(code, message);
    }
  } catch {
    // The response is not the gateway's.
  }
  // A reverse proxy responds with 502 or 504 even if it has passed the request on. Some send JSON of their own.
  const code = response.status >= 500 ? UNAVAILABLE : 0;
  const isPage = response.headers.get("Content-Type")?.startsWith("text/html");
  return new CallError(code, (!isPage && text.trim()) || `The server or its proxy responded with status ${response.status}.`);
}

/** Encode a byte string for a request. */
export const encodeBytes = btoa;

/** Return the fields of a request for all keys with a prefix. */
export function prefixRange(prefix) {
  return {key: encodeBytes(prefix || "\0"), range_end: encodeBytes(prefixEnd(prefix))};
}
