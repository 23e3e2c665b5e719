"""What all formats share: the content of a file, and the limits of size and nesting."""

import io
import os
from collections.abc import Collection
from dataclasses import dataclass, field
from itertools import islice
from typing import IO, Final

from etcdpy.foundation.text_input import FileError
from etcdpy.foundation.tokens import quote_name

# Maximum size of an input. It is held in memory, at times in several copies.
FILE_BYTES_MAX: Final = 256 << 20
# Bytes per read. It is small, because `read(n)` allocates n bytes however short the file is.
_READ_BYTES: Final = 1 << 16
# Maximum number of names in one warning. More would push the other warnings off the screen.
WARNED_NAMES_MAX: Final = 50


@dataclass(slots=True)
class KeyFile:
    """The content of a file.

    Attributes:
        prefix: None if the file has no such field.
        values: the values by name. A name is a key without the prefix.
        empty_name_line: the line of the key that equals the prefix, or 0 if there is none.
        skipped: the names that the input has, but that are neither written nor pruned.
        skips_hidden_names: whether the format cannot have a name with a part that begins with a dot.
        with_metadata: the names that have Consul's flags, a namespace or a partition.
        lists: for each list of a tree, the start of its names, such as `db/hosts/`.
        empty_names: the names that a tree sets to null, or to an empty map or list.
        is_nested: whether the file is a tree.
    """

    prefix: bytes | None = None
    values: dict[bytes, bytes] = field(default_factory=dict)
    empty_name_line: int = 0
    skipped: set[bytes] = field(default_factory=set)
    skips_hidden_names: bool = False
    with_metadata: list[bytes] = field(default_factory=list)
    lists: set[bytes] = field(default_factory=set)
    empty_names: set[bytes] = field(default_factory=set)
    is_nested: bool = False
    warnings: list[str] = field(default_factory=list)

    def add(self, line: int, name: bytes, value: bytes) -> None:
        """Add a key. Raises FileError for a duplicate."""
        if name in self.values:
            raise FileError(line, f"duplicate key {quote_name(name)}")
        if not name:
            self.empty_name_line = line
        self.values[name] = value

    def warn_about(self, problem: str, names: Collection[bytes]) -> None:
        """Add a warning that lists the names, if there are any."""
        listed = ", ".join(map(quote_name, islice(names, WARNED_NAMES_MAX)))
        if len(names) > WARNED_NAMES_MAX:
            listed += f" and {len(names) - WARNED_NAMES_MAX:,} more"
        if names:
            self.warnings.append(f"{problem}: {listed}")


class SizeLimit:
    """Counts bytes, and raises FileError above a limit. `subject` says in the error what is counted."""

    def __init__(self, subject: str, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._subject = subject
        self._total = 0

    def add(self, size: int) -> None:
        """Count bytes that are kept in memory."""
        self._check(size)
        self._total += size

    def read(self, file: IO[bytes]) -> bytes:
        """Read and count the rest of a file. A pipe has no size, so it is read up to the limit."""
        self._check(os.fstat(file.fileno()).st_size)
        content = io.BytesIO()
        while part := file.read(_READ_BYTES):
            self.add(len(part))
            content.write(part)
            if len(part) < _READ_BYTES and file.isatty():  # another read would wait for a second Ctrl-D
                break
        return content.getvalue()

    def _check(self, size: int) -> None:
        if self._total + size > self._bytes_max:
            limit = f"the limit for {self._subject} is {self._bytes_max >> 20} MiB"
            raise FileError(None, f"the input is too large: {limit}; split it by prefix")
