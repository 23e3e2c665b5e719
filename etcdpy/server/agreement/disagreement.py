"""The members whose data is known to differ from this member's.

The differences are stored beside the database, because a restart must not make a wrong member serve.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Final
lazy from pathlib import Path

from etcdpy.server.agreement import KEYS
from etcdpy.storage import wal
lazy from etcdpy.config.logs.logger import Logger

DISAGREEMENT_NAME: Final = "disagreement"


@dataclass(slots=True)
class Difference:
    """How this member's data differs from that of one peer.

    Attributes:
        applied: the index at which `subject` was first seen to differ. `revision` is the revision there.
        is_in_checksums: it was seen only in the stored checksums, of which one may be damaged.
        is_unexplained: a scrub since then has found no cause in this database. Later damage is no cause.
        is_confirmed: a majority of the voters has had this member's data since then.
        subject: the gravest of what is known to differ.
        has_equal_keys: the keys are still compared, and have not differed. Release 0.11.0 did not compare
            them once anything else differed, so its files lack this field.
    """

    applied: int
    revision: int
    is_in_checksums: bool = False
    is_unexplained: bool = False
    is_confirmed: bool = False
    subject: str = KEYS
    has_equal_keys: bool = False

    def gives_way_to(self, later: Difference) -> bool:
        """Return whether a later result changes the subject. Differing keys hide all other subjects."""
        return self.has_equal_keys and self.subject != later.subject


class Disagreement:
    """The stored differences of one member.

    Attributes:
        differences: by member id.
        majority: the voters that agree with each other and contradict this member, if there are enough.
        has_bad_index: this member has found damage of the kind `Found.INDEX`. A start that cannot use the
            database any more does not see it again.
    """

    def __init__(self, files: wal.Files, directory: Path, log: Logger) -> None:
        self._files = files
        self._path = directory / DISAGREEMENT_NAME
        self._log = log
        self.differences: dict[int, Difference] = {}
        self.majority: list[int] = []
        self.has_bad_index = False
        self._stored = self._read()
        self._has_failed = False

    def end(self, member_id: int) -> None:
        """Forget a difference, because that member has turned out to have the same records."""
        del self.differences[member_id]
        self.majority = []

    def clear(self) -> None:
        """Forget everything, because the database has been replaced."""
        self.differences = {}
        self.majority = []

    # The file is JSON. It does not exist while there is no difference.

    def save(self) -> None:
        """Write the file if anything has changed. After a failure, the next call tries again."""
        self.has_bad_index &= bool(self.differences)
        content = self._encode()
        if content == self._stored:
            return
        try:
            if content:
                wal.replace_file(self._files, self._path, content)
            else:
                wal.remove_file(self._files, self._path)
        except OSError as error:
            if not self._has_failed:
                self._log.warn("failed to store a disagreement", path=str(self._path), error=error)
            self._has_failed = True
        else:
            self._stored = content
            self._has_failed = False

    def _encode(self) -> bytes:
        if not self.differences:
            return b""
        fields = {
            "differences": {
                f"{member_id:x}": asdict(difference) for member_id, difference in self.differences.items()
            },
            "majority": [f"{member_id:x}" for member_id in self.majority],
            "has_bad_index": self.has_bad_index,
        }
        return json.dumps(fields).encode() + b"\n"

    def _read(self) -> bytes | None:
        """Load the file, and return its content. The first comparison finds again what a bad file loses."""
        try:
            content = self._files.read(self._path)
            fields = json.loads(content)
            differences = {
                int(name, 16): _difference(stored) for name, stored in fields["differences"].items()
            }
            majority = [int(name, 16) for name in fields["majority"]]
            self.has_bad_index = bool(fields["has_bad_index"])
        except FileNotFoundError:
            return b""
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            self._log.warn("ignored an unreadable disagreement", path=str(self._path), error=error)
            return None
        self.differences = differences
        self.majority = majority
        return content


def _difference(fields: Mapping[str, int]) -> Difference:
    return Difference(
        int(fields["applied"]),
        int(fields["revision"]),
        bool(fields["is_in_checksums"]),
        bool(fields["is_unexplained"]),
        bool(fields["is_confirmed"]),
        str(fields.get("subject", KEYS)),
        bool(fields.get("has_equal_keys")),
    )
