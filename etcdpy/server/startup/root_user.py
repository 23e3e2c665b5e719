"""Creates the root user of a cluster without users, with the password given at startup, and enables auth.

This happens before the client port opens, so the cluster is never reachable without authentication. Every
founding member runs the setup, and it is not an error if another member has already done a step. An
interrupted setup is completed at the next startup. The setup is skipped if the users have since been changed
or auth has been disabled.

`Config.initial_root_password` applies only to a cluster that was created with it. A marker file, written
before the WAL, distinguishes an interrupted first start from a cluster whose clients need no login.
"""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING

from etcdpy.config.value_types import ConfigError
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.base.errors import ServerError
from etcdpy.state.auth import AuthError
from etcdpy.storage import wal

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from google.protobuf.message import Message

    from etcdpy.config.logs.logger import Logger
    from etcdpy.config.settings import Config
    from etcdpy.server.base.proposals import Result
    from etcdpy.server.core.member import Member

    Hasher = Callable[[str, Callable[[str | None, Exception | None], None]], None]
    Created = Callable[[Exception | None], None]

ROOT = "root"
# The auth revision once the root user exists and has its role. Disabling auth raises the revision further.
REVISION_CREATED = 3
# The revision of a store in which no key has ever been written.
REVISION_UNUSED = 1
PENDING_NAME = "root-user-pending"
ONLY_NEW_CLUSTERS = "ignored an error in the root password settings, because the cluster already exists"


def prepare(config: Config, log: Logger, *, creates_cluster: bool) -> None:
    """Record that a new cluster needs the setup. Call this before the WAL is created.

    Raises:
        ConfigError: a new cluster would lack the authentication that the settings require.
    """
    if config.root_password_error:
        if creates_cluster or os.path.exists(_marker(config)):
            raise ConfigError(config.root_password_error)
        log.warn(ONLY_NEW_CLUSTERS, error=config.root_password_error)
    if creates_cluster:
        mark_pending(config)


def mark_pending(config: Config) -> None:
    """Write the marker of a founding member, if it has an `initial_root_password`."""
    if config.initial_root_password:
        wal.replace_file(wal.RealFiles(), _marker(config), b"")


def is_pending(member: Member) -> bool:
    """Return whether `initial_root_password` applies. A founder that starts late may find a used cluster."""
    state = member.state
    is_used = state.store.revision > REVISION_UNUSED or len(state.lessor) > 0 or state.extension.has_data
    return os.path.exists(_marker(member.config)) and not is_used


def finish(config: Config) -> None:
    """Record that the first start is over. Call this before clients are served."""
    if os.path.exists(_marker(config)):
        wal.remove_file(wal.RealFiles(), _marker(config))


def _marker(config: Config) -> Path:
    return config.data_dir / "member" / PENDING_NAME


def create_root_user(member: Member, hash_password: Hasher, password: str, done: Created) -> None:
    """Create the user if necessary. `done(None)` is called when nothing is left to do."""
    if member.state.auth.is_enabled or member.state.auth.revision > REVISION_CREATED:
        done(None)
        return
    try:
        hash_password(password, partial(_hashed, member, done))
    except (ServerError, AuthError) as error:
        done(error)


def _hashed(member: Member, done: Created, password_hash: str | None, error: Exception | None) -> None:
    if password_hash is None:
        done(error)
        return
    steps: list[tuple[str, Message]] = [
        ("auth_user_add", pb.AuthUserAddRequest(name=ROOT, hashedPassword=password_hash)),
        ("auth_user_grant_role", pb.AuthUserGrantRoleRequest(user=ROOT, role=ROOT)),
        ("auth_enable", pb.AuthEnableRequest()),
    ]
    _propose(member, steps, done)


def _propose(member: Member, steps: list[tuple[str, Message]], done: Created) -> None:
    def applied(result: Result) -> None:
        if member.state.auth.is_enabled:
            member.log.info("authentication is enabled", user=ROOT)
            done(None)
        elif len(steps) > 1:
            # Ignore errors before the last step, because another founding member may have done the same step.
            _propose(member, steps[1:], done)
        else:
            done(result.error)

    member.propose_internal(*steps[0], applied)
