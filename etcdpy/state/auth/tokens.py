"""Auth tokens, which clients send instead of a password: simple tokens, and selection of the provider.

A *simple* token consists of a random prefix and a log index. Every member keeps a table of these tokens, and
removes those that go unused for their time to live. The table is not replicated state: a member that restarts
or receives a snapshot misses the tokens issued in the meantime, and their clients have to log in again. A
*JWT* is signed and contains the user and the auth revision (see `jwt_tokens`).

A simple token has the form `prefix.index`. Up to etcd 3.5.2, the index is that of the login's log entry;
since 3.5.3 it is one less. etcd compares the whole string, so each release accepts only one form. We accept
both, and `server.apply.repeated_logins` creates tokens that all members accept. The index also lets a member
recognise a token whose log entry it has not applied yet (`required_index`).
"""

import string
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final
lazy import secrets

from etcdpy.state.auth.errors import AuthFailed, BadTokenOptions
lazy from etcdpy.state.auth.jwt_tokens import make_jwt_tokens

TTL_DEFAULT_S: Final = 300
PREFIX_LETTERS: Final = 16
# Maximum number of expired tokens that one login removes. Each login adds two tokens.
EXPIRED_TOKENS_MAX: Final = 64
INDEX_MAX: Final = 2**64 - 1


@dataclass(frozen=True, slots=True)
class AuthInfo:
    """The user of a request, and the auth revision at which the user was identified (0 for no user).

    `password_id` identifies the password used to log in, if the token carries it.
    """

    username: str
    revision: int
    password_id: str = field(default="", compare=False)


NO_USER: Final = AuthInfo("", 0)


@dataclass(slots=True)
class Session:
    """Proof that a user had a valid simple token. It is revoked with the user's tokens, but never expires."""

    username: str
    is_revoked: bool = False


class Tokens:
    """A token provider (`--auth-token`). This base class is stateless, and creates and accepts no tokens."""

    def new_token_prefix(self) -> str:
        """Return the random part of a new token. It goes into the log, so all members create the same token.

        Raises:
            AuthFailed: tokens are disabled.
        """
        raise AuthFailed

    def assign(self, username: str, revision: int, prefix: str, index: int, password_id: str = "") -> str:
        """Create the token for a login. Called when the login's log entry, at `index`, is applied.

        Raises:
            VerifyOnlyKey, TokenNotSigned: this member cannot sign.
        """
        raise AuthFailed

    def identify(self, token: str, revision: int) -> AuthInfo | None:
        """Return the user of a token at the current `revision`, or None for an invalid token."""
        return None

    def session_of(self, token: str) -> Session | None:
        """Return the session of a valid simple token, or None. This does not count as a use of the token."""
        return None

    def seconds_left(self, token: str) -> float | None:
        """Return how long a valid token lives without another use, or None if it never expires."""
        return 0

    def required_index(self, token: str) -> int:
        """Return the log index that has to be applied before `identify` can check the token, or 0."""
        return 0

    def enable(self) -> None:
        """Start accepting tokens. Called when auth is enabled."""

    def disable(self) -> None:
        """Remove all tokens. Called when auth is disabled."""

    def invalidate_user(self, username: str) -> None:
        """Remove the tokens of a user that was deleted or has a new password."""


class NoTokens(Tokens):
    """The provider for `--auth-token=''`: users can only be identified by their certificates."""


class SimpleTokens(Tokens):
    """Random tokens, kept in a table on every member.

    Args:
        ttl_s: time to live after the last use; zero or less means etcd's default.
        clock: returns monotonic seconds.
    """

    def __init__(self, ttl_s: float, clock: Callable[[], float]) -> None:
        self._ttl_s = ttl_s if ttl_s > 0 else TTL_DEFAULT_S
        self._clock = clock
        self._is_enabled = False
        # Maps each token to (user, time of last use). Sorted by last use, so expired tokens come first.
        self._uses: OrderedDict[str, tuple[str, float]] = OrderedDict()
        self._tokens_by_user: dict[str, set[str]] = {}
        self._sessions: dict[str, Session] = {}  # by user

    def __len__(self) -> int:
        return len(self._uses)

    def new_token_prefix(self) -> str:
        """Return sixteen random letters."""
        return "".join(secrets.choice(string.ascii_letters) for _ in range(PREFIX_LETTERS))

    def assign(self, username: str, revision: int, prefix: str, index: int, password_id: str = "") -> str:
        """Store a new token in both forms (etcd up to 3.5.2, and since 3.5.3), and return the newer form."""
        token = f"{prefix}.{index - 1}"
        now = self._clock()
        self._expire(now)
        if self._is_enabled:
            for form in (token, f"{prefix}.{index}"):
                self._remove(form)  # it may exist already (see `server.apply.repeated_logins`)
                self._uses[form] = (username, now)
                self._tokens_by_user.setdefault(username, set()).add(form)
        return token

    def identify(self, token: str, revision: int) -> AuthInfo | None:
        """Return the user of a token at the current revision, and extend the token's lifetime."""
        use = self._uses.get(token)
        if use is None:
            return None
        username, used_at = use
        now = self._clock()
        if now - used_at > self._ttl_s:
            self._remove(token)
            return None
        self._uses[token] = (username, now)
        self._uses.move_to_end(token)
        return AuthInfo(username, revision)

    def session_of(self, token: str) -> Session | None:
        use = self._uses.get(token)
        if use is None:
            return None
        username, used_at = use
        if self._clock() - used_at > self._ttl_s:
            return None
        return self._sessions.setdefault(username, Session(username))

    def seconds_left(self, token: str) -> float | None:
        use = self._uses.get(token)
        return 0 if use is None else use[1] + self._ttl_s - self._clock()

    def required_index(self, token: str) -> int:
        """Return 0 for a known or malformed token, otherwise the token's log index plus one."""
        if token in self._uses:
            return 0
        parts = token.split(".")
        if len(parts) != 2 or not (parts[1].isascii() and parts[1].isdecimal()):
            return 0
        return min(int(parts[1][:20]) + 1, INDEX_MAX)

    def enable(self) -> None:
        self._is_enabled = True

    def disable(self) -> None:
        self._is_enabled = False
        self._uses.clear()
        self._tokens_by_user.clear()
        for username in list(self._sessions):
            self.invalidate_user(username)

    def invalidate_user(self, username: str) -> None:
        for token in self._tokens_by_user.pop(username, ()):
            del self._uses[token]
        if username in self._sessions:
            self._sessions.pop(username).is_revoked = True

    def _expire(self, now: float) -> None:
        for _ in range(min(EXPIRED_TOKENS_MAX, len(self._uses))):
            oldest = next(iter(self._uses))
            if now - self._uses[oldest][1] <= self._ttl_s:
                return
            self._remove(oldest)

    def _remove(self, token: str) -> None:
        use = self._uses.pop(token, None)
        if use is not None:
            tokens = self._tokens_by_user[use[0]]
            tokens.remove(token)
            if not tokens:
                del self._tokens_by_user[use[0]]


def make_tokens(
    text: str,
    simple_ttl_s: float,
    *,
    clock: Callable[[], float],
    unix_clock: Callable[[], float],
    parse_duration: Callable[[str], float],
) -> Tokens:
    """Create the token provider that `--auth-token` describes.

    Args:
        text: the flag's value: `simple`, `jwt,sign-method=RS256,pub-key=F,priv-key=F,ttl=10m`, or "" for
            no tokens.
        simple_ttl_s: `--auth-token-ttl`.
        clock: returns monotonic seconds.
        unix_clock: returns seconds since 1970, for the claims of signed tokens.
        parse_duration: parses a Go duration; raises ValueError if the text is invalid.

    Raises:
        BadTokenOptions: with etcd's message.
    """
    kind, *options = text.split(",")
    values: dict[str, str] = {}
    for option in options:
        name, *rest = option.split("=")
        if len(rest) != 1 or name in values:
            raise BadTokenOptions
        values[name] = rest[0]
    if kind == "simple":
        return SimpleTokens(simple_ttl_s, clock)
    if kind == "jwt":
        return make_jwt_tokens(values, parse_duration, unix_clock)
    if kind == "":
        return NoTokens()
    raise BadTokenOptions
