// Watches a prefix, and resumes the watch if the connection drops.

import {call, encodeBytes, prefixRange} from "../api.js";
import {valueLabel} from "../bytes.js";
import {isTemporary} from "../errors.js";
import {watchResponses} from "./socket.js";

const RETRY_MS = 500;
// A row shows only the start of a longer value.
const SHOWN_BYTES_MAX = 300;

/** Return a cheap Range request that needs no other permission than a watch of the prefix. */
export function probeRequest(prefix) {
  return {key: encodeBytes(prefix || "\0"), count_only: true};
}

/**
 * Yield `{events}` as they arrive, and `{message}` when the state of the connection has changed.
 *
 * `revision` is the first revision, or "" for new events only. Throws any error that is not transient.
 */
export async function* followEvents({prefix, revision, signal}) {
  const position = {next: revision && BigInt(revision), latest: 0n, clusterId: null, note: ""};
  for (;;) {
    let isPermitted = false;
    try {
      await checkStore(prefix, position, signal);
      isPermitted = true;
      yield* watchFrom(prefix, position, signal);
    } catch (error) {
      // If the watch finds that the token has expired, the next check prompts for a new one.
      if (!isTemporary(error) && !(isPermitted && error.needsSignIn)) {
        throw error;
      }
      yield {message: `Trying again: ${error.message}`};
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

/**
 * Start over if the store is not the one that was watched so far. Its next revision might never come.
 *
 * A browser does not reveal why a WebSocket was refused, so this request also provides the error.
 */
async function checkStore(prefix, position, signal) {
  const isOther = (header) => header.cluster_id !== position.clusterId || BigInt(header.revision) < position.latest;
  const {header} = await call("kv/range", {...probeRequest(prefix), serializable: true}, signal);
  // A restarted member may only be catching up, so a quorum has to confirm the revision.
  if (position.clusterId !== null && isOther(header) && isOther((await call("kv/range", probeRequest(prefix), signal)).header)) {
    position.note = ` The store was replaced after revision ${position.latest}. Earlier rows are from the old one.`;
    [position.next, position.latest] = [1n, 0n];
  }
  position.clusterId = header.cluster_id;
}

/** Follow one watch until it is compacted, and advance the position. */
async function* watchFrom(prefix, position, signal) {
  const request = {...prefixRange(prefix), start_revision: String(position.next || 0), fragment: true};
  let createdAt = 0n;
  let events = [];
  for await (const result of watchResponses(request, signal)) {
    if (result.compact_revision) {
      position.next = BigInt(result.compact_revision);
      position.note ||= " Earlier events are compacted.";
      return;
    }
    const revision = BigInt(result.header.revision ?? 0);
    position.latest = revision > position.latest ? revision : position.latest;
    if (result.created) {
      createdAt = revision;
      position.next ||= createdAt + 1n;
      const wait = position.next > createdAt + 1n ? ` The store is only at revision ${createdAt}.` : "";
      yield {message: `Watching from revision ${position.next}.${position.note}${wait}`};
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
    return valueLabel(value);
  }
  // The last character can be incomplete.
  return `${valueLabel(value.slice(0, SHOWN_BYTES_MAX).replace(/[\xc0-\xff][\x80-\xbf]*$/, ""))}…`;
}
