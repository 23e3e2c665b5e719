// Runs a watch over a WebSocket, or over HTTP behind a reverse proxy that passes no WebSockets on.
//
// Browsers open at most 6 HTTP/1.1 connections to a server, for all tabs together. Six watches over HTTP would take
// them all, and every other request would hang. WebSockets do not count towards that limit.

import {parseStreamMessage, stream} from "../api.js";
import {CallError, UNAVAILABLE, isAborted, watchError} from "../errors.js";
import {every} from "../repeat.js";
import {currentSession, sessionEvents} from "../session.js";

// Reverse proxies end a silent connection, often after a minute. The response also says where the watch can resume.
const PROGRESS_MS = 20_000;

/** Create a watch and yield its responses. It ends only with an error, which is transient if the connection drops. */
export async function* watchResponses(request, signal) {
  const stopped = AbortSignal.any([signal, currentSession().signal]);
  const ending = new AbortController();
  sessionEvents.addEventListener("suspend", () => ending.abort(), {signal: ending.signal});
  const interrupted = AbortSignal.any([stopped, ending.signal]);
  try {
    const wasOpen = yield* overSocket({create_request: request}, interrupted);
    if (!wasOpen) {
      for await (const response of stream("watch", {create_request: request}, interrupted)) {
        yield checked(response);
      }
    }
  } catch (error) {
    // A response that breaks off throws a TypeError.
    if (!isAborted(error) && !(error instanceof TypeError)) {
      throw error;
    }
  } finally {
    ending.abort();
  }
  stopped.throwIfAborted();
  throw new CallError(UNAVAILABLE, "The connection was lost.");
}

/** Yield the responses to a request until the WebSocket closes. Return whether it was ever open. */
async function* overSocket(request, signal) {
  signal.throwIfAborted();
  const {token} = currentSession();
  // A WebSocket has no headers, so the gateway takes the token from the subprotocols.
  const socket = new WebSocket(new URL("../v3/watch", window.location).href.replace(/^http/, "ws"), token ? ["Bearer", token] : []);
  const messages = [];
  let wasOpen = false;
  let isClosed = false;
  let wake = () => {};
  const close = () => {
    isClosed = true;
    wake();
  };
  socket.addEventListener("open", () => {
    wasOpen = true;
    socket.send(JSON.stringify(request));
    every(PROGRESS_MS, () => socket.send(JSON.stringify({progress_request: {}})), signal);
  });
  socket.addEventListener("message", ({data}) => {
    messages.push(data);
    wake();
  });
  socket.addEventListener("close", close);
  signal.addEventListener("abort", close);
  try {
    while (messages.length || !isClosed) {
      for (const text of messages.splice(0)) {
        signal.throwIfAborted();
        yield checked(parseStreamMessage(text));
      }
      if (!messages.length && !isClosed) {
        await new Promise((resolve) => (wake = resolve));
      }
    }
    signal.throwIfAborted();
    return wasOpen;
  } finally {
    socket.close();
  }
}

/** Throw if the member has refused or ended the watch for another reason than a compaction. */
function checked(response) {
  if (response.canceled && !response.compact_revision) {
    throw watchError(response.cancel_reason ?? "The member has ended the watch.");
  }
  return response;
}
