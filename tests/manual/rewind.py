"""Makes a stopped member lose writes: `python rewind.py DATABASE OLDER_COPY`.

The older copy takes the database's place and its applied index, so the member skips the entries in between.
"""

import sys
from pathlib import Path

from etcdpy.storage.backend import Backend


def rewind(database: Path, older: Path) -> None:
    newest = Backend.open(database)
    index, term = newest.consistent_index, newest.consistent_term
    newest.close()
    older.replace(database)
    backend = Backend.open(database)
    backend.set_consistent(index, term)
    backend.close()


if __name__ == "__main__":
    rewind(*map(Path, sys.argv[1:]))
