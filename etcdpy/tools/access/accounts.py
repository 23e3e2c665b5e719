"""The users and roles of a cluster or a file, and the changes that lead from one to the other."""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from etcdpy.client.keys import UNBOUNDED, prefix_end
from etcdpy.foundation.text_input import text_bytes
from etcdpy.state.usage.labels import key_label

# The rights of a permission are bits, because each can be granted or revoked alone.
READ: Final = 1
WRITE: Final = 2
RIGHTS: Final = {"read": READ, "write": WRITE, "readwrite": READ | WRITE}
RIGHTS_NAMES: Final = {rights: name for name, rights in RIGHTS.items()}


class Keys(NamedTuple):
    """The key range of a permission: the API's fields `key` and `range_end`."""

    key: bytes
    end: bytes = b""

    @property
    def fields(self) -> dict[str, bytes]:
        """The fields that select these keys in a file."""
        if self == ALL_KEYS:
            return {"prefix": b""}
        if not self.end:
            return {"key": self.key}
        if self.end == UNBOUNDED:
            return {"from": self.key}
        if self.end == prefix_end(self.key):
            return {"prefix": self.key}
        return {"from": self.key, "to": self.end}

    @property
    def label(self) -> str:
        if self == ALL_KEYS:
            return "all keys"
        return " ".join(f"{name} {key_label(key)}" for name, key in self.fields.items())


ALL_KEYS: Final = Keys(b"\0", UNBOUNDED)


class Change(NamedTuple):
    """One step of a plan.

    Attributes:
        action: `create` or `delete` for a user or a role. `grant` or `revoke` for the role of a user, or
            for the `rights` of a role to `keys`. `change` for the password of a user.
    """

    action: str
    user: str = ""
    role: str = ""
    keys: Keys | None = None
    rights: int = 0

    @property
    def label(self) -> str:
        if self.keys is not None:
            return f"role {name_label(self.role)}: {RIGHTS_NAMES[self.rights]}, {self.keys.label}"
        if self.action == "change":
            return f"user {name_label(self.user)}: password"
        names = {"user": self.user, "role": self.role}
        return ": ".join(f"{kind} {name_label(name)}" for kind, name in names.items() if name)


@dataclass(slots=True)
class Accounts:
    """The permissions of each role, and the roles of each user. Those of the role root are left empty."""

    roles: dict[str, dict[Keys, int]] = field(default_factory=dict)
    users: dict[str, frozenset[str]] = field(default_factory=dict)

    def copy(self) -> Accounts:
        return Accounts({role: dict(granted) for role, granted in self.roles.items()}, dict(self.users))

    def apply(self, change: Change) -> None:
        """Make a change. A role must have no users left when it is deleted."""
        action, user, role, keys, rights = change
        if keys is not None:
            old = self.roles[role].pop(keys, 0)
            if new := old | rights if action == "grant" else old & ~rights:
                self.roles[role][keys] = new
        elif action == "grant":
            self.users[user] |= {role}
        elif action == "revoke":
            self.users[user] -= {role}
        elif action == "create" and user:
            self.users[user] = frozenset()
        elif action == "create":
            self.roles[role] = {}
        elif action == "delete" and user:
            del self.users[user]
        elif action == "delete":
            del self.roles[role]


def name_label(name: str) -> str:
    """Return the name of a user or role as one printable line."""
    return key_label(text_bytes(name))
