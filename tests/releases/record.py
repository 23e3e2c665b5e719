"""Records the installed etcdpy as a release: `python -m tests.releases.record NAME`.

The new folder `tests/releases/NAME` gets `files.tar.xz` (a data directory and a snapshot), `contents.json`
(what the release read from them), `version.txt`, two backup archives in `plain-backup` and
`encrypted-backup`, and the directories after a recovery in `recovery`.
"""

import argparse
import json
import tempfile
from pathlib import Path

from etcdpy import __version__
from tests.releases import stored_archive, stored_data, stored_recovery


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.releases.record", description=__doc__)
    parser.add_argument("name", help="the commit of the release")
    folder = Path(__file__).parent / parser.parse_args().name
    if folder.exists():
        parser.error(f"{folder} exists, and the record of a release never changes")
    with tempfile.TemporaryDirectory() as directory:
        contents = stored_data.write_all(Path(directory))
        folder.mkdir()
        stored_data.pack(Path(directory), folder / "files.tar.xz")
    (folder / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")
    (folder / "version.txt").write_text(f"{__version__}\n")
    stored_archive.record(folder / "plain-backup", (False, False))
    stored_archive.record(folder / "encrypted-backup", (True, True))
    stored_recovery.record(folder / "recovery")


if __name__ == "__main__":
    main()
