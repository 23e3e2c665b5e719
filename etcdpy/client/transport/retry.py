"""Decides whether a failed RPC is retried, and computes the backoff. Uses no clock and no socket.

The rules match etcd's own client. An RPC that was definitely not sent, or that a member marks as
unprocessed, is retried at the next endpoint. A repeatable RPC is retried even if it may have been executed.
Any other RPC is retried only if its token was rejected. That is safe because the server checks the token
before it executes the request. Only Lock and Campaign check the token again after writing their key. A retry
of these uses the same lease, and therefore writes the same key.
"""

from enum import Enum
from typing import Final
lazy import random

import grpc

from etcdpy.client.errors import (
    TEXT_INVALID_TOKEN,
    TEXT_OLD_AUTH_REVISION,
    TEXT_USER_EMPTY,
    EtcdError,
    NoLeader,
    NoSpace,
    NotSent,
)
from etcdpy.proto.unprocessed import UNPROCESSED_TRAILER

Code = grpc.StatusCode

PAUSE_MIN_S: Final = 0.025
PAUSE_MAX_S: Final = 0.5
# The longest pause of a background part after an error that is likely to persist, such as a wrong password.
REFUSAL_PAUSE_S_MAX: Final = 5.0
# With these codes, a member may have received and executed the request.
_OUTCOME_UNKNOWN: Final = frozenset(
    {Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.INTERNAL, Code.ABORTED}
)
_REFUSALS: Final = ("etcdserver: ", "auth: ", "bcrypt: ", "raft proposal dropped")
# These errors mean that the member stopped waiting for the proposal. etcd's Lock and Election services send
# them with code UNKNOWN.
_INTERRUPTIONS: Final = (
    "etcdserver: request timed out",
    "etcdserver: request cancel",
    "etcdserver: server stopped",
    "etcdserver: leader changed",
)
# An etcdpy member has applied the write, and then failed to build the response.
_APPLIED: Final = ("etcdserver: the request was applied", "etcdserver: the txn was applied")
# Lowercase messages of the RESOURCE_EXHAUSTED errors that reject a request before it is executed. With any
# other message, the write may have been applied: a member reports an exceeded quota only after it has applied
# the write, and it may be the response that is too large.
_REQUEST_LIMITS: Final = (
    "too many requests",
    "sent message larger than max",
    "grpc: received message",
    "server: received message",
)
TEXT_TOO_MANY_OPERATIONS: Final = "too many operations"
_LIMIT_TEXTS: Final = (TEXT_TOO_MANY_OPERATIONS, "request is too large", "message larger than max")
_TOKEN_TEXTS: Final = (TEXT_INVALID_TOKEN, TEXT_OLD_AUTH_REVISION, TEXT_USER_EMPTY)
# Give up after the server has rejected this many new tokens in a row.
AUTHENTICATIONS_MAX: Final = 3
# Each change of an account can overtake a request, and `auth apply` makes many in a row. etcd's client has
# the same limit.
OLD_REVISIONS_MAX: Final = 100


class Decision(Enum):
    """The action to take after a failed attempt."""

    RAISE = "raise the error"
    NEXT_ENDPOINT = "send the call to the next endpoint"
    AUTHENTICATE = "fetch a new token, if there is a user, and send the call again"


class Attempts:
    """Tracks the attempts of one RPC.

    Args:
        repeatable: whether the RPC is idempotent.
        has_user: whether a new token can be fetched.
        token: the token of the settings, which cannot be renewed.

    Attributes:
        maybe_executed: whether any attempt so far may have taken effect.
    """

    def __init__(self, *, repeatable: bool, has_user: bool, token: str | None) -> None:
        self._repeatable = repeatable
        self._has_user = has_user
        self._authentications_left = AUTHENTICATIONS_MAX
        # A JWT, which has three parts, carries its auth revision. Once that is old, no retry can succeed.
        is_fixed_jwt = token is not None and token.count(".") == 2
        self._old_revisions_left = AUTHENTICATIONS_MAX if is_fixed_jwt else OLD_REVISIONS_MAX
        self.maybe_executed = False

    def decide(self, error: EtcdError) -> Decision:
        """Decide what to do about an error, and record whether the attempt may have taken effect."""
        if isinstance(error, NotSent):
            return Decision.NEXT_ENDPOINT
        if error.text.endswith(TEXT_OLD_AUTH_REVISION):
            # A client with a certificate has no token. Its retry is checked against the new accounts too.
            if self._old_revisions_left:
                self._old_revisions_left -= 1
                return Decision.AUTHENTICATE
        elif self._authentications_left and self._has_user and is_token_refused(error):
            self._authentications_left -= 1
            return Decision.AUTHENTICATE
        self.maybe_executed |= may_have_been_applied(error)
        if self._repeatable and error.code is Code.UNAVAILABLE:
            return Decision.NEXT_ENDPOINT
        return Decision.RAISE

    def decide_unprocessed(self, *, has_other_endpoint: bool) -> Decision:
        """Decide what to do about an attempt that the member has refused before it had any effect."""
        return Decision.NEXT_ENDPOINT if has_other_endpoint or self._repeatable else Decision.RAISE


class Backoff:
    """Computes retry delays: none until every endpoint was tried, then a pause that doubles each round."""

    def __init__(self, endpoint_count: int, rng: random.Random) -> None:
        self._endpoint_count = endpoint_count
        self._rng = rng
        self._failures = 0

    def next_s(self, *, is_refusal: bool = False) -> float:
        """Return the pause in seconds after one more failure. Another endpoint does not cure a refusal."""
        self._failures += 1
        if is_refusal:
            return min(0.1 * (1 << min(self._failures, 10)), REFUSAL_PAUSE_S_MAX)
        rounds, position = divmod(self._failures, self._endpoint_count)
        if position:
            return 0.0
        return min(PAUSE_MIN_S * (1 << min(rounds - 1, 10)), PAUSE_MAX_S) * self._rng.uniform(0.9, 1.1)

    def reset(self) -> None:
        """Reset the backoff after a successful attempt."""
        self._failures = 0


def may_have_been_applied(error: EtcdError) -> bool:
    """Return whether an RPC that failed with this error may have taken effect."""
    if isinstance(error, NoLeader):
        return False
    if error.text.startswith((*_APPLIED, *_INTERRUPTIONS)) or isinstance(error, NoSpace):
        return True
    if error.code is Code.RESOURCE_EXHAUSTED:
        return not any(limit in error.text.lower() for limit in _REQUEST_LIMITS)
    if error.code in (Code.UNKNOWN, Code.DATA_LOSS):
        # These codes are used both for a member's rejections and for proxy failures.
        return not error.text.startswith(_REFUSALS)
    return error.code in _OUTCOME_UNKNOWN


def is_unprocessed(error: Exception) -> bool:
    """Return whether an error of grpcio has a member's promise that the RPC had no effect."""
    read_trailers = getattr(error, "trailing_metadata", None)  # an interceptor may raise any RpcError
    return read_trailers is not None and UNPROCESSED_TRAILER in tuple(read_trailers() or ())


def is_response_too_large(error: EtcdError) -> bool:
    """Return whether this client has dropped a response because it exceeds `max_message_bytes`."""
    return "received message larger than max" in error.text.lower() and may_have_been_applied(error)


def exceeds_limit(error: EtcdError) -> bool:
    """Return whether a request or its response was too large, or the request had too many operations."""
    return any(text in error.text for text in _LIMIT_TEXTS)


def is_token_refused(error: EtcdError) -> bool:
    """Return whether the server rejected the request because its token was invalid or missing."""
    return is_token_refusal_text(error.text)


def is_token_refusal_text(text: str) -> bool:
    """Return whether a message ends with a token error. Watch cancellations add a prefix to the error."""
    return text.endswith(_TOKEN_TEXTS)


def is_stream_interrupted(error: EtcdError) -> bool:
    """Return whether a stream that ended with this error should be reopened."""
    if isinstance(error, NoLeader):
        return True
    if error.code is Code.UNKNOWN:
        return error.text.startswith(_INTERRUPTIONS) or not error.text.startswith(_REFUSALS)
    return error.code in _OUTCOME_UNKNOWN
