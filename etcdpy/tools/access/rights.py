"""The rights of roles and users as the bits of an integer, so that comparing them takes one operation.

Rights differ from one key to the next only where a range begins or ends. So the keys between two such borders
need one bit for reading, and one for writing.
"""

from typing import Final, NamedTuple

from etcdpy.client.keys import UNBOUNDED
from etcdpy.state.auth import ROOT
from etcdpy.tools.access.accounts import ALL_KEYS, READ, WRITE, Accounts, Keys

# Maximum entries per cache. Each entry has two bits per border, so caching all would take quadratic memory.
CACHED_MAX: Final = 4096


class Held(NamedTuple):
    """The rights that a user has through at least one role, and through at least two."""

    once: int
    twice: int


def number_borders(*all_accounts: Accounts) -> dict[bytes, int]:
    """Return the position of each key at which a range begins or ends."""
    ranges = {keys for accounts in all_accounts for granted in accounts.roles.values() for keys in granted}
    borders = {border for key, end in ranges | {ALL_KEYS} for border in (key, end or key + b"\0")}
    return {border: position for position, border in enumerate(sorted(borders))}


class Rights:
    """Computes and caches rights. A caller that changes the accounts must drop the outdated cache entries."""

    def __init__(self, accounts: Accounts, borders: dict[bytes, int]) -> None:
        self.cached_roles: dict[str, int] = {}
        self.cached_users: dict[str, Held] = {}
        self._accounts = accounts
        self._borders = borders

    def of_permission(self, keys: Keys, rights: int) -> int:
        count = len(self._borders)
        first = self._borders[keys.key]
        end = count if keys.end == UNBOUNDED else self._borders[keys.end or keys.key + b"\0"]
        bits = ((1 << max(end - first, 0)) - 1) << first
        return (bits if rights & READ else 0) | (bits << count if rights & WRITE else 0)

    def of_role(self, role: str) -> int:
        if role in self.cached_roles:
            return self.cached_roles[role]
        granted = {ALL_KEYS: READ | WRITE} if role == ROOT else self._accounts.roles.get(role, {})
        bits = 0
        for keys, rights in granted.items():
            bits |= self.of_permission(keys, rights)
        return _store(self.cached_roles, role, bits)

    def of_user(self, user: str) -> Held:
        if user in self.cached_users:
            return self.cached_users[user]
        once = 0
        twice = 0
        for bits in map(self.of_role, self._accounts.users.get(user, ())):
            twice |= once & bits
            once |= bits
        return _store(self.cached_users, user, Held(once, twice))


def _store[Value](cache: dict[str, Value], name: str, value: Value) -> Value:
    if len(cache) >= CACHED_MAX:
        cache.clear()
    cache[name] = value
    return value
