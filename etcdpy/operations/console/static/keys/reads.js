// Reads keys even if the member has no quorum. They then come from its local copy, and a notice says so.

import {call} from "../api.js";
import {element, oneAtATime} from "../dom.js";
import {isTemporary} from "../errors.js";
import {every} from "../repeat.js";

// Without a quorum, the member itself would give up only after seven seconds.
const CONFIRMATION_MS_MAX = 2000;
const LEARNER_MESSAGE = "etcdserver: rpc not supported for learner";

// The notice of the current view. While it is shown, reads do not wait for a quorum.
let notice = null;

/** Return a view's notice that its `subject` may be stale. When a quorum responds again, `reload` is called. */
export function localNotice(subject, signal, reload = () => {}) {
  const text = `No quorum has confirmed these ${subject}. They come from this member alone and may be out of date.`;
  notice = element("p", {class: "notice", role: "status", hidden: true}, text);
  const retry = async () => {
    if (!notice.hidden && (await isCurrent(signal))) {
      notice.hidden = true;
      reload();
    }
  };
  every(CONFIRMATION_MS_MAX, oneAtATime(retry), signal);
  return notice;
}

/** Return the result of `send()`, a read of this member's own copy. Show the notice unless a quorum confirms that copy. */
export async function readLocally(send, signal) {
  const isConfirmed = notice.hidden && (await isCurrent(signal));
  const response = await send();
  notice.hidden &&= isConfirmed;
  return response;
}

function isCurrent(signal) {
  return call("cluster/member/list", {linearizable: true}, signal, CONFIRMATION_MS_MAX).then(() => true, () => false);
}

/** Return the response to a Range request. */
export function readRange(request, signal) {
  return read((fields, timeoutMs) => call("kv/range", {...request, ...fields}, signal, timeoutMs), signal);
}

/** Return the responses to several Range requests. */
export async function readRanges(requests, signal) {
  const {responses} = await read((fields, timeoutMs) => {
    const success = requests.map((request) => ({request_range: {...request, ...fields}}));
    return call("kv/txn", {success}, signal, timeoutMs);
  }, signal);
  return responses.map((one) => one.response_range);
}

async function read(send, signal) {
  if (notice.hidden) {
    try {
      return await send({}, CONFIRMATION_MS_MAX);
    } catch (error) {
      if (error.message !== LEARNER_MESSAGE && !isTemporary(error)) {
        throw error;
      }
    }
  }
  // The read may only have been slow, or the stall short.
  return readLocally(() => send({serializable: true}), signal);
}
