"""Settings that the user has asked for, but that are empty, misspelt, unreadable or never read.

The sources of a `Config` only record them. `harms` decides whether a start without them does any harm.
"""

from collections.abc import Collection
from dataclasses import dataclass, field

from etcdpy.config.flags import FLAGS
from etcdpy.config.value_types import BOOL, ConfigError

# The name of the setting that only variables can give.
ROOT_PASSWORD = "root-password"
# These tell a member without data what its cluster is. etcd's sample file has blank keys for its own ones.
ETCD_SOURCES = ("initial-cluster", "discovery-srv", "discovery-endpoints")
CLUSTER_SOURCES = ("join", *ETCD_SOURCES)
# A template may have failed to fill in one of these. Any other empty setting is simply unset.
EMPTY_ASKS = (*CLUSTER_SOURCES, "backup-url", "backup-recipient", "backup-retention")
# These decide where data is written. With `~` or a variable that nothing has expanded, it goes elsewhere.
PLACES = ("data-dir", "wal-dir", "backup-url", "audit-log-path")
PLACE = "place"
UNEXPANDED = r"^~|^%\w+%|\$[{(A-Z\d]|\$\w\w|\{\{"
_ON = ("true", "t", "1", "yes", "on")
_OFF = ("", "false", "f", "0", "no", "off", "none", "[]")


@dataclass(frozen=True, slots=True)
class Request:
    """One line, flag or variable that asks for a setting, and does not set it.

    Attributes:
        names: the settings that it can stand for. A key outside its block may be meant for either port.
        cause, hint: what is wrong with it, and how to correct it. They never have the value.
        value: the text of its value, which is "" if it is empty.
        path, line: its place in a config file.
        is_shared: whether another member of the cluster can meet it.
    """

    names: tuple[str, ...]
    cause: str
    hint: str
    value: str = field(default="", repr=False)
    path: str = ""
    line: int = 0
    is_shared: bool = False

    def refusal(self, harm: str) -> ConfigError:
        error = ConfigError(f"{self.cause}, so {harm}", hint=self.hint, line=self.line)
        error.path = self.path
        return error


def is_on(value: object) -> bool:
    """Return whether a value asks for something, unlike `false` or `none`."""
    return str(value).strip().lower() not in _OFF


def fitting(names: Collection[str], value: object) -> tuple[str, ...]:
    """Return those of the settings that a misspelt name with this value can ask for."""
    if ROOT_PASSWORD in names:
        return () if value in (None, "") else (ROOT_PASSWORD,)
    is_switch = str(value).strip().lower() in _ON
    flags = (name for name in names if name in FLAGS and (FLAGS[name].value_type is BOOL) == is_switch)
    return tuple(flags) if is_on(value) else ()
