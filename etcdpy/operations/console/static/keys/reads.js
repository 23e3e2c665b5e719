// Reads keys even if the member has no quorum. They then come from its local copy, and a notice says so.

import {call} from "../api.js";
import {element} from "../dom.js";
import {isTemporary} from "../errors.js";

// Without a quorum, the member itself would give up only after seven seconds.
const CONFIRMATION_MS_MAX = 2000;
// After a quorum fails to confirm a read, reads stop waiting for a quorum for this long.
const LOCAL_MS = 5000;
const LEARNER_MESSAGE = "etcdserver: rpc not supported for learner";

let localUntil = 0;

/** A notice that is shown whenever the latest read was not confirmed by a quorum. */
export const localNotice = element(
  "p",
  {class: "notice", role: "status", hidden: true},
  "No quorum has confirmed these keys. They come from this member alone and may be out of date.",
);

/** Return the response to a Range request. */
export function readRange(request, signal) {
  return read((fields, timeoutMs) => call("kv/range", {...request, ...fields}, signal, timeoutMs));
}

/** Return the responses to several Range requests. */
export async function readRanges(requests, signal) {
  const {responses} = await read((fields, timeoutMs) => {
    const success = requests.map((request) => ({request_range: {...request, ...fields}}));
    return call("kv/txn", {success}, signal, timeoutMs);
  });
  return responses.map((one) => one.response_range);
}

async function read(send) {
  if (performance.now() >= localUntil) {
    try {
      const response = await send({}, CONFIRMATION_MS_MAX);
      localNotice.hidden = true;
      return response;
    } catch (error) {
      if (error.message !== LEARNER_MESSAGE && !isTemporary(error)) {
        throw error;
      }
    }
  }
  const response = await send({serializable: true});
  localNotice.hidden = false;
  if (performance.now() >= localUntil) {
    localUntil = performance.now() + LOCAL_MS;
  }
  return response;
}
