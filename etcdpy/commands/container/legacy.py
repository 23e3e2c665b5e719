"""Starts a Compose member on the data of 0.9.0, which offered a plain cluster and a secure (TLS) one.

- The plain one has `http` peer URLs, until `container_convert` has changed them.
- The secure one has volumes with a prefix. The outdated volumes of a plain one may exist beside them.

An upgrade recreates all containers at once, so refusing to start would stop the whole cluster. A plain
cluster must therefore start without its conversion.
"""

import asyncio
import os
import ssl
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from etcdpy.commands.container.member_files import CA, MOUNT, PEER_PAIR, SERVER_FILE
from etcdpy.commands.container.volume_choice import OWN
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.paths import is_directory, is_present, list_directory
from etcdpy.net.tls.settings import BadTls, Setup
from etcdpy.state.cluster.member import MemberRecord, decode_members
from etcdpy.state.cluster.urls import valid_urls
lazy from etcdpy.config.settings import Config
lazy from etcdpy.net.http1.client import HttpClient
lazy from etcdpy.net.tls.contexts import ReloadingContext
lazy from etcdpy.operations import root_user
lazy from etcdpy.operations.recover.member_log import read_own_record
lazy from etcdpy.server.startup.bootstrap import Layout, layout

VOLUME_PREFIX: Final = "ETCDPY_VOLUME_PREFIX"
SECURE_PREFIX: Final = "secure-"
# Only a secure cluster of 0.9.0 has this file beside its CA.
PASSWORD_FILE: Final = "root.password"
# An empty file beside a member's certificates. Its time is the last start of the secure cluster.
SECURE_MARK: Final = "secure-volumes"
PEER_PORT: Final = 2380
TIMEOUT_S: Final = 2.0


def find_peer_scheme(name: str, members: Sequence[str], environment: Mapping[str, str]) -> str:
    """Return the scheme at which the others dial this member. A member without data asks them."""
    data_dir = Path(environment.get("ETCD_DATA_DIR") or OWN)
    where = Layout(data_dir, Path(environment.get("ETCD_WAL_DIR") or data_dir / "member" / "wal"))
    own = read_own_record(where) if is_directory(where.wal_dir) else None
    return choose_peer_scheme(name, ask_peers(name, members) if own is None else [own])


def ask_peers(name: str, members: Sequence[str]) -> Sequence[MemberRecord]:
    """Return the member list of the first other member that responds, or an empty one."""
    lists = (
        fetch_members(other, is_secure=is_secure)
        for other in members
        if other != name
        for is_secure in (True, False)
    )
    return next(filter(None, lists), ())


def choose_peer_scheme(name: str, records: Sequence[MemberRecord]) -> str:
    """Return the scheme in the member's own record. A new member uses TLS if all others can dial it."""
    urls = [url for record in records for url in valid_urls(record.peer_urls)]
    own = [url for url in urls if url.host == name]
    return "https" if all(url.is_secure for url in own or urls) else "http"


def fetch_members(host: str, *, is_secure: bool) -> Sequence[MemberRecord]:
    """Return the member list of a peer port, or an empty one if the port does not serve it in this way."""
    url = f"{'https' if is_secure else 'http'}://{host}:{PEER_PORT}"
    try:
        return decode_members(asyncio.run(_get_members(url, is_secure=is_secure)))
    except (OSError, ValueError) as error:
        # A peer may well be down or have no TLS yet, but a rejected certificate needs a repair.
        if isinstance(error, ssl.SSLError | BadTls) and "certificate" in str(error):
            sys.stderr.write(f"warning: cannot get the member list from {url}: {error}\n")
        return ()


async def _get_members(url: str, *, is_secure: bool) -> bytes:
    setup = Setup(is_server=False, cert=PEER_PAIR, ca=CA)
    client = HttpClient(ReloadingContext(setup, may_block=True) if is_secure else None)
    try:
        return (await client.request("GET", url, "/members", seconds=TIMEOUT_S)).body
    finally:
        await client.close()


def keep_stored_password(config: Config, password: str) -> None:
    """Stop the setting from replacing root's password. 0.9.0 ignored the setting, so it may be outdated."""
    if is_directory(root_user.record_path(config).parent) and not is_present(root_user.record_path(config)):
        root_user.write_record(config, password)


def mark_secure_volumes(folder: Path, environment: Mapping[str, str]) -> None:
    """Note in a member's folder when the secure volumes were last used. Call this before a renewal."""
    mark = folder / SECURE_MARK
    certificate = folder / SERVER_FILE
    if environment.get(VOLUME_PREFIX) == SECURE_PREFIX:
        mark.touch()
    elif not is_present(mark) and is_present(certificate) and is_present(folder.parent / PASSWORD_FILE):
        issued = certificate.stat().st_mtime  # 0.9.0 renewed it at each start of the secure cluster
        mark.touch()
        os.utime(mark, (issued, issued))


def check_volume(config: Config, environment: Mapping[str, str]) -> None:
    """Raise ConfigError if `.env` has lost the line that selects the secure volumes.

    If the plain cluster has run more recently than the secure one, the user chose it, and it may start.
    """
    mark = Path(MOUNT, SECURE_MARK)
    if environment.get(VOLUME_PREFIX) or not is_present(mark):
        return
    if all(
        log.stat().st_mtime < mark.stat().st_mtime for log in list_directory(layout(config).wal_dir, "*.wal")
    ):
        raise ConfigError(
            "this volume is empty or outdated, because the cluster has last run on the secure volumes",
            hint=f"put {VOLUME_PREFIX}={SECURE_PREFIX}, ETCDPY_TLS=true and ETCD_ROOT_PASSWORD into .env. To "
            f"give up that data, delete secure/{PASSWORD_FILE} and secure/*/{SECURE_MARK}",
        )
