"""Records a backup archive: `python -m tests.releases.stored_archive`, once for each new format.

The archive begins without encryption, and is then encrypted with the key that is stored beside it.
`tests.releases.record` uses this module for the archives of a release.
"""

import json
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from etcdpy.client import Client, op
from etcdpy.operations.backup.format import FORMAT
from tests.operations.backup import drill
from tests.releases import stored_data
from tests.releases.stored_data import EVERYTHING, ROOT, fields, text
from tests.support.backups import generate_identity
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.support.server import Server

ARCHIVES = Path(__file__).parent / "archives"
KEY = "key.txt"
KEY_NOTICE = "# TEST KEY. It is published with the tests, and must not be used for real backups."
OF_RELEASES = sorted(Path(__file__).parent.glob("*/*-backup"))


def record(target: Path, encrypted_runs: Sequence[bool]) -> None:
    """Write `files.tar.xz`, and `contents.json` with what the member had at the end of each run.

    The files are the archive, the data directory of its member, and the key if there is one.

    Args:
        encrypted_runs: for each start of the member, whether it encrypts.
    """
    with tempfile.TemporaryDirectory() as temporary:
        contents = write_archive(Path(temporary), encrypted_runs)
        target.mkdir(parents=True)
        stored_data.pack(Path(temporary), target / "files.tar.xz")
    (target / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")


def write_archive(directory: Path, encrypted_runs: Sequence[bool]) -> dict[int, Any]:
    """Create the files in a directory, and return the member's states by revision."""
    url, (private, public) = (directory / "archive").as_uri(), generate_identity()
    if any(encrypted_runs):
        (directory / KEY).write_text(f"{KEY_NOTICE}\n# public key: {public}\n{private}\n")
    with stored_data.server(directory) as etcd:
        stored_data.write_flushed_part(etcd)
        etcd.stop()
    contents = {}
    for number, is_encrypted in enumerate(encrypted_runs, 1):
        with archiving_server(directory, public if is_encrypted else None) as etcd:
            with Client(etcd.endpoint, **ROOT) as client:
                drill.wait_until_archived(url, 1)
                revision = write_changes(client, number)
            contents[revision] = read_state(etcd)
            drill.wait_until_archived(url, revision)
            # A change of the encryption makes a base.
            eventually(lambda runs=encrypted_runs[:number]: len(read_bases(directory)) == len(set(runs)))
            etcd.stop()
    return contents


def archiving_server(directory: Path, recipient: str | None) -> Server:
    """Return a server that backs up the folder `data` of a directory into its folder `archive`."""
    flags = [f"--backup-url={(directory / 'archive').as_uri()}", "--backup-interval=100ms"]
    if recipient is not None:
        flags.append(f"--backup-recipient={recipient}")
    return stored_data.server(directory, *flags)


def read_bases(directory: Path) -> list[dict[str, Any]]:
    """Return the manifests of the bases in the folder `archive`, the oldest of a timeline first."""
    return [json.loads(path.read_text()) for path in sorted(directory.glob("archive/*/base/*.json"))]


def write_changes(client: Client, number: int) -> int:
    """Change keys, leases and users, and return the last revision."""
    client.disarm()
    client.user_add(f"user{number}", None)
    client.put(f"leased {number}", "value", lease=client.grant(stored_data.LEASE_TTL_S, id=10 + number))
    client.revoke(number)
    client.compact(client.txn([], [op.put("history", str(number)), op.delete("empty")]).header.revision)
    return client.put("last", str(number)).header.revision


def read_state(etcd: Server) -> dict[str, Any]:
    """Return what a restore keeps."""
    with Client(etcd.endpoint, **ROOT) as client:
        return {
            "keys": {text(one.key): fields(one) for one in client.get(EVERYTHING)},
            "leases": {str(one): client.time_to_live(one).granted_ttl for one in sorted(client.leases())},
            "users": {user: client.user_get(user) for user in client.user_list()},
            "roles": {role: stored_data.permissions(client, role) for role in client.role_list()},
            "v2": stored_data.read_member(etcd)["v2"],
        }


def name_of(recorded):
    return f"{recorded.parent.name}/{recorded.name}"


if __name__ == "__main__":
    record(ARCHIVES / f"format-{FORMAT}", (False, True))
