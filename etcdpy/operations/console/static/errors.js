// The errors of calls, and what each says about a change: it was refused, or its result is unknown.

const CANCELLED = 1;
const UNKNOWN = 2;
export const DEADLINE_EXCEEDED = 4;
const PERMISSION_DENIED = 7;
const INTERNAL = 13;
export const UNAVAILABLE = 14;
export const UNAUTHENTICATED = 16;

// These errors have other codes, but also need a sign-in: the token is missing, or was signed before users changed.
const SIGN_IN_MESSAGES = ["etcdserver: user name is empty", "etcdserver: revision of auth store is old"];
// With these codes, the change may have reached the Raft log.
const UNCERTAIN_CODES = [CANCELLED, UNKNOWN, DEADLINE_EXCEEDED, INTERNAL, UNAVAILABLE];
// These errors have such a code, but are raised before the change is proposed.
const EARLY_REFUSAL = /^(?:etcdserver: (?:no leader|too many requests)|raft proposal dropped|bcrypt:)/;
export const COMPACTED = "This revision is no longer available, because the history has been compacted. Choose a later one.";
const NO_LEADER = "etcdserver: no leader";
// As in etcd, the write that exceeds the quota may be applied, and gets the same error as those that are refused.
// A member can also fail to build the response of a write that it has applied.
const AFTER_WRITE = /^etcdserver: (?:mvcc: database space exceeded|the (?:request|txn) was applied)/;

/** What to add to the messages that do not name their cause, by the start of the message. */
const EXPLANATIONS = {
  [NO_LEADER]: "This member has no quorum: it does not reach a majority of the members.",
  "etcdserver: request timed out": "This member may have lost its quorum.",
  "etcdserver: invalid auth management":
    "While authentication is enabled, the user root must exist and keep the role root. Disable authentication first.",
  "CommonName of client":
    "Your browser has sent a client certificate with a common name. While authentication is enabled, the console " +
    "needs a certificate without one.",
};

/** An error response, with etcd's code and message. */
export class CallError extends Error {
  constructor(code, message) {
    const explanation = Object.entries(EXPLANATIONS).find(([start]) => message.startsWith(start))?.[1];
    const text = message === "etcdserver: mvcc: required revision has been compacted" ? COMPACTED : message;
    super(explanation ? sentences(text, explanation) : text);
    this.name = "CallError";
    this.code = code;
  }

  get needsSignIn() {
    return this.code === UNAUTHENTICATED || SIGN_IN_MESSAGES.includes(this.message);
  }

  get isPermissionDenied() {
    return this.code === PERMISSION_DENIED;
  }

  get hasNoLeader() {
    return this.message.startsWith(NO_LEADER);
  }

  /** Whether the request has certainly had no effect. */
  get isRefusal() {
    const isUncertain = UNCERTAIN_CODES.includes(this.code) || AFTER_WRITE.test(this.message);
    return !isUncertain || EARLY_REFUSAL.test(this.message);
  }
}

/** A change was sent, and no response says whether it was applied. */
export class UnknownResult extends Error {
  constructor(cause) {
    super(sentences(cause, "The result is unknown: the change may have been applied, or may still be."));
    this.name = "UnknownResult";
  }
}

/** Return whether an error is transient: the member is restarting, or the cluster has no leader. */
export function isTemporary(error) {
  return [DEADLINE_EXCEEDED, UNAVAILABLE].includes(error.code);
}

/** Return whether an error only says that the user has left the view, the dialog or the session. */
export function isAborted(error) {
  return error?.name === "AbortError";
}

/** Return the error of a cancelled watch. The cancel reason contains the status code's name and the message. */
export function watchError(reason) {
  const [, code, message] = /^rpc error: code = (\w+) desc = (.*)$/s.exec(reason) ?? [null, "", reason];
  const codes = {PermissionDenied: PERMISSION_DENIED, Unauthenticated: UNAUTHENTICATED, Unavailable: UNAVAILABLE};
  return new CallError(codes[code] ?? 0, message);
}

/** Join two messages. Those of etcd have no full stop. */
export function sentences(first, second) {
  return `${first.replace(/\.?$/, ".")} ${second}`;
}
