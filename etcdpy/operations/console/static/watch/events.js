// Watches a prefix, and resumes the watch if the connection drops.

import {call, encodeBytes, prefixRange} from "../api.js";
import {escapeText, valueLabel} from "../bytes.js";
import {oneAtATime} from "../dom.js";
import {isTemporary} from "../errors.js";
import {readRange} from "../keys/reads.js";
import {every} from "../repeat.js";
import {startWaiting} from "../waiting.js";
import {watchResponses} from "./socket.js";

const RETRY_MS = 500;
const PROBE_MS = 5000;
// A row shows only the start of a longer value.
const SHOWN_BYTES_MAX = 300;

/** Return a cheap Range request that needs no other permission than a watch of the prefix. */
function probeRequest(prefix) {
  return {key: encodeBytes(prefix || "\0"), count_only: true};
}

/** Return the position of a new watch. `revision` is its first revision, or "" for new events only. */
export function startPosition(revision) {
  return {next: revision && BigInt(revision), latest: 0n, clusterId: null, note: ""};
}

/**
 * Yield `{events}` as they arrive, `{message}` when the state of the connection has changed, and `{gap}` with the
 * reason why the next event does not follow the previous one.
 *
 * Advances `position`, from which another call can continue. Throws any error that is not transient.
 */
export async function* followEvents(prefix, position, signal) {
  for (;;) {
    const connection = new AbortController();
    let isPermitted = false;
    try {
      yield* checkStore(prefix, position, signal);
      isPermitted = true;
      const stopped = AbortSignal.any([signal, connection.signal]);
      // A watch stays silent if the token expires, the member loses its quorum, or the connection hangs. A read
      // notices all three. It also keeps the token of a hidden tab alive. The watch itself reports the other errors.
      const probe = () => readRange(probeRequest(prefix), stopped).catch((error) => isTemporary(error) && connection.abort(error));
      every(PROBE_MS, oneAtATime(probe), connection.signal);
      yield* watchFrom(prefix, position, stopped);
    } catch (error) {
      // If the watch finds that the token has expired, the next check prompts for a new one.
      if (!isTemporary(error) && !(isPermitted && error.needsSignIn)) {
        throw error;
      }
      yield {message: `Trying again: ${error.message}`};
    } finally {
      connection.abort();
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

/**
 * Start over if the store is not the one that was watched so far. Its next revision might never come.
 *
 * A browser does not reveal why a WebSocket was refused, so this request also provides the error.
 */
async function* checkStore(prefix, position, signal) {
  const isOther = (header) => header.cluster_id !== position.clusterId || BigInt(header.revision) < position.latest;
  const {header} = await call("kv/range", {...probeRequest(prefix), serializable: true}, signal);
  // A restarted member may only be catching up, so a quorum has to confirm the revision.
  if (position.clusterId !== null && isOther(header) && isOther((await call("kv/range", probeRequest(prefix), signal)).header)) {
    position.note = ` The store was replaced after revision ${position.latest}. Earlier rows are from the old one.`;
    [position.next, position.latest] = [1n, 0n];
    yield {gap: "The store was replaced here. Any rows below are from the old one."};
  }
  position.clusterId = header.cluster_id;
}

/** Follow one watch until it is compacted, and advance the position. */
async function* watchFrom(prefix, position, signal) {
  signal.throwIfAborted();
  const request = {...prefixRange(prefix), start_revision: String(position.next || 0), fragment: true};
  let createdAt = 0n;
  let events = [];
  const stopWaiting = startWaiting();
  signal.addEventListener("abort", stopWaiting);
  for await (const result of watchResponses(request, signal)) {
    stopWaiting();
    if (result.compact_revision) {
      const first = position.next;
      position.next = BigInt(result.compact_revision);
      position.note ||= " Earlier events are compacted.";
      yield {gap: `Events may be missing here: revisions ${first} to ${position.next - 1n} are compacted.`};
      return;
    }
    const revision = BigInt(result.header.revision ?? 0);
    position.latest = revision > position.latest ? revision : position.latest;
    if (result.created) {
      createdAt = revision;
      position.next ||= createdAt + 1n;
      const wait = position.next > createdAt + 1n ? ` The store is only at revision ${createdAt}.` : "";
      yield {message: `Watching from revision ${position.next}.${position.note}${wait}`};
    } else if (!result.events && !events.length && revision >= position.next) {
      // A progress notification: all events up to its revision have arrived.
      position.next = revision + 1n;
    }
    events = events.concat((result.events ?? []).map((event) => decodeEvent(event, createdAt)));
    if (events.length && !result.fragment) {
      position.next = BigInt(events.at(-1).revision) + 1n;
      yield {events};
      events = [];
    }
  }
}

/** The store records no times, so an event has one only if it happened after the watch was created. */
function decodeEvent({type = "PUT", kv}, createdAt) {
  const time = BigInt(kv.mod_revision) > createdAt ? new Date() : null;
  return {type, key: atob(kv.key), value: atob(kv.value ?? ""), revision: kv.mod_revision, time};
}

/** Return the start of a value as one line of text. */
export function shorten(value) {
  if (value.length <= SHOWN_BYTES_MAX) {
    return valueLabel(value).replace(/ $/, escapeText);
  }
  // The last character can be incomplete.
  return `${valueLabel(value.slice(0, SHOWN_BYTES_MAX).replace(/[\xc0-\xff][\x80-\xbf]*$/, ""))}…`;
}
