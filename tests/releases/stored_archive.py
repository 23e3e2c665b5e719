"""Records a backup archive: `python -m tests.releases.stored_archive`, once for each new format.

The archive begins without encryption, and is then encrypted with the key that is stored beside it.
"""

from __future__ import annotations

import json
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from etcdpy.backup.encryption import generate_identity
from etcdpy.backup.format import FORMAT
from etcdpy.client import Client, op
from tests.backup import drill
from tests.releases import stored_data
from tests.releases.stored_data import EVERYTHING, ROOT, fields, text
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from tests.support.server import Server

ARCHIVES = Path(__file__).parent / "archives"


def record(target: Path, directory: Path) -> None:
    """Write `files.tar.xz`, and `contents.json` with what the member had at some revisions."""
    files = directory / "files"
    url, (private, public) = (files / "archive").as_uri(), generate_identity()
    with stored_data.server(directory) as etcd:
        stored_data.write_flushed_part(etcd)
        etcd.stop()
    contents = {}
    for number, flags in enumerate(([], [f"--backup-recipient={public}"]), 1):
        with stored_data.server(directory, f"--backup-url={url}", "--backup-interval=100ms", *flags) as etcd:
            with Client(etcd.endpoint, **ROOT) as client:
                drill.wait_until_archived(url, 1)
                revision = write_changes(client, number)
            contents[revision] = read_state(etcd)
            drill.wait_until_archived(url, revision)
            eventually(lambda count=number: len(list(files.glob("archive/*/base/*.json"))) == count)
            etcd.stop()
    (files / "key.txt").write_text(f"{private}\n")
    target.mkdir(parents=True)
    stored_data.pack(files, target / "files.tar.xz")
    (target / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")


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


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        record(ARCHIVES / f"format-{FORMAT}", Path(temporary))
