"""Creates the root user of a cluster without users, with the password given at startup, and enables auth.

This happens before the client port opens, so the cluster is never reachable without authentication. Every
founding member runs the setup, and it is not an error if another member has already done a step. An
interrupted setup is completed at the next startup. The setup is skipped if the users have since been changed
or auth has been disabled.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.base.errors import ServerError

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from etcdpy.server.base.proposals import Result
    from etcdpy.server.core.member import Member

    Hasher = Callable[[str, Callable[[str | None, Exception | None], None]], None]
    Created = Callable[[Exception | None], None]

ROOT = "root"
# The auth revision once the root user exists and has its role. Disabling auth raises the revision further.
REVISION_CREATED = 3


def create_root_user(member: Member, hash_password: Hasher, password: str, done: Created) -> None:
    """Create the user if necessary. `done(None)` is called when nothing is left to do."""
    if member.state.auth.is_enabled or member.state.auth.revision > REVISION_CREATED:
        done(None)
        return
    try:
        hash_password(password, partial(_hashed, member, done))
    except ServerError as error:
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
