// Watches a prefix, and resumes the watch if the connection drops.

import {isTemporary, prefixRange, stream} from "../api.js";
import {keyLabel} from "../bytes.js";

const RETRY_MS = 500;
// Longer values are truncated. Four base64 characters encode three bytes.
const VALUE_BASE64_MAX = 400;

/**
 * Yield `{events}` as they arrive, and `{message}` when the state of the connection has changed.
 *
 * `revision` is the first revision, or "" for new events only. Throws any error that is not transient.
 */
export async function* followEvents({prefix, revision, signal}) {
  let next = revision && BigInt(revision);
  let missing = "";
  for (;;) {
    try {
      let events = [];
      const request = {...prefixRange(prefix), start_revision: String(next || 0), fragment: true};
      for await (const result of stream("watch", {create_request: request}, signal)) {
        if (result.compact_revision) {
          next = BigInt(result.compact_revision);
          missing = " Earlier events are compacted.";
          break;
        }
        if (result.created) {
          next ||= BigInt(result.header.revision) + 1n;
          yield {message: `Watching from revision ${next}.${missing}`};
        }
        events = events.concat((result.events ?? []).map(decodeEvent));
        if (events.length && !result.fragment) {
          next = BigInt(events.at(-1).revision) + 1n;
          yield {events};
          events = [];
        }
      }
    } catch (error) {
      if (!isTemporary(error)) {
        throw error;
      }
      yield {message: `Trying again: ${error.message}`};
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

function decodeEvent({type = "PUT", kv}) {
  const key = atob(kv.key);
  const value = shorten(kv.value ?? "");
  const text = `${keyLabel(key)} ${value}`.toLowerCase();
  return {type, key, value, text, revision: kv.mod_revision, time: new Date()};
}

/** Return the start of a base64-encoded value as one line of text. */
function shorten(encoded) {
  if (encoded.length <= VALUE_BASE64_MAX) {
    return keyLabel(atob(encoded));
  }
  // The last character can be incomplete.
  return `${keyLabel(atob(encoded.slice(0, VALUE_BASE64_MAX)).replace(/[\xc0-\xff][\x80-\xbf]*$/, ""))}…`;
}
