// Runs a watch over a WebSocket.
//
// Browsers open at most 6 HTTP/1.1 connections to a server, for all tabs together. Six watches over HTTP would take
// them all, and every other request would hang. WebSockets do not count towards that limit.

import {parseStreamMessage} from "../api.js";
import {CallError, UNAVAILABLE, watchError} from "../errors.js";
import {currentSession, sessionEvents} from "../session.js";

const NOT_OPENED = "The WebSocket cannot be opened. A reverse proxy must pass WebSockets on.";

/** Create a watch and yield its responses. It ends only with an error, which is transient if the connection drops. */
export async function* watchResponses(request, signal) {
  const {token, signal: sessionSignal} = currentSession();
  const stopped = AbortSignal.any([signal, sessionSignal]);
  stopped.throwIfAborted();
  // A WebSocket has no headers, so the gateway takes the token from the subprotocols.
  const socket = new WebSocket(`${window.location.origin.replace(/^http/, "ws")}/v3/watch`, token ? ["Bearer", token] : []);
  const messages = [];
  let wasOpen = false;
  let isClosed = false;
  let wake = () => {};
  const close = () => {
    isClosed = true;
    wake();
  };
  const ending = new AbortController();
  const listen = (target, type, listener) => target.addEventListener(type, listener, {signal: ending.signal});
  listen(socket, "open", () => {
    wasOpen = true;
    socket.send(JSON.stringify({create_request: request}));
  });
  listen(socket, "message", ({data}) => {
    messages.push(data);
    wake();
  });
  listen(socket, "close", close);
  listen(stopped, "abort", close);
  listen(sessionEvents, "suspend", close);
  try {
    while (messages.length || !isClosed) {
      for (const text of messages.splice(0)) {
        stopped.throwIfAborted();
        yield checked(parseStreamMessage(text));
      }
      if (!messages.length && !isClosed) {
        await new Promise((resolve) => (wake = resolve));
      }
    }
    stopped.throwIfAborted();
    throw new CallError(UNAVAILABLE, wasOpen ? "The connection was lost." : NOT_OPENED);
  } finally {
    ending.abort();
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
