"""Enables authentication with a member's root password, in any cluster that has never had authentication.

A member does this after it has caught up and before it answers clients, so it never serves the open store.
Several members may do it at once, and any of them may crash. So each step is chosen from the applied state,
and a step that has failed is simply chosen again.

Both etcd and etcdpy store the switch of authentication only once it has been turned on. A stored "off"
therefore is a deliberate `auth disable`, which stays.

In Compose, editing the setting changes root's password. Each member records a hash of the last setting that
it has started with, and acts only on a different one. So a restart never undoes a `user passwd root`.
"""

import asyncio
from contextlib import suppress
from functools import partial
lazy from pathlib import Path

lazy from google.protobuf.message import Message

from etcdpy.api.callbacks import result_of
from etcdpy.config.harms import judge_start
from etcdpy.config.unmet import ROOT_PASSWORD
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.paths import is_present
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import User
from etcdpy.state.auth import AuthError, passwords
from etcdpy.state.auth.store import ENABLED_KEY, ROOT
from etcdpy.storage import wal
from etcdpy.storage.backend import NAMES, BackendCorrupt, BackendError, Bucket
from etcdpy.storage.backend.buckets import TAILS_NAME
from etcdpy.storage.backend.file_check import BadPages
from etcdpy.storage.backend.structure import TableCheck
lazy from etcdpy.config.settings import Config
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.storage.backend.read_only import open_tables

STAYS_DISABLED = "the root password has no effect, because `auth disable` has turned authentication off"
HOW_TO_ENABLE = "run `etcdpyctl auth enable`"
WILL_ENABLE = (
    "the root password will enable authentication, unless `etcdpyctl auth status` shows it already; clients "
    "without a login are then locked out, so first give them users"
)
RETRY_S = 0.1
# How long a member without the password gives another member to enable authentication.
LOGIN_WAIT_S = 10.0
RECORD_NAME = "root-password-setting"


def read_switch(database: Path) -> bool | None:
    """Return whether a member's last flush has authentication on. None means that it is not stored.

    The member may be running, so pages that look damaged also give None.

    Raises:
        ConfigError: the file cannot be opened.
    """
    names = (NAMES[Bucket.AUTH], TAILS_NAME)
    try:
        with database.open("rb") as file:
            with TableCheck(file.fileno()) as check:
                if not all(name in check.tables for name in names):
                    return None
                check.check_table(NAMES[Bucket.AUTH])
            with open_tables(database, file.fileno(), names, lambda _warning: None) as view:
                stored = view.get(Bucket.AUTH, ENABLED_KEY)
    except FileNotFoundError, BadPages, BackendCorrupt:
        return None
    except (OSError, BackendError) as error:
        raise ConfigError(f"cannot tell whether {database} has a login: {error}") from error
    return None if stored is None else stored == b"\x01"


async def enable_authentication(member: Member, password: str) -> None:
    """Return once authentication is enabled, or was disabled on purpose. This needs a quorum."""
    if not _has_had_authentication(member):
        await _set_up(member, password)
        member.log.info("authentication is enabled", user=ROOT)
    if not member.state.auth.is_enabled:
        member.log.warn(STAYS_DISABLED, hint=HOW_TO_ENABLE)
    elif member.config.follows_root_password:
        await _follow_setting(member, password)


async def require_login(member: Member) -> None:
    """Raise ConfigError if a member that has caught up would serve without the login that it was asked for.

    Call this if there is no root password. Another member may have one, and needs this one for its quorum.
    """
    config = member.config
    if not config.requests(ROOT_PASSWORD):
        return
    loop = asyncio.get_running_loop()
    has_others = member.is_learner or len(member.node.conf_state.voters) > 1
    deadline = loop.time() + (LOGIN_WAIT_S if has_others else 0)
    while not member.state.auth.is_enabled:
        # A damaged database may have lost the switch, until its repair.
        if loop.time() >= deadline and not member.state.damage.is_found:
            break
        await asyncio.sleep(RETRY_S)
    judge_start(config, has_data=True, has_password=False, has_login=member.state.auth.is_enabled)


def record_path(config: Config) -> Path:
    """Return the file with the hash of the last setting. A recovery drops it, together with the old data."""
    return config.data_dir / "member" / RECORD_NAME


def write_record(config: Config, password: str) -> None:
    hashed = passwords.hash_password(password.encode(), passwords.effective_cost(config.bcrypt_cost))
    wal.replace_file(wal.RealFiles(), record_path(config), hashed)


async def _follow_setting(member: Member, password: str) -> None:
    """Give root this password, unless the member has started with it before."""
    record = record_path(member.config)
    recorded = record.read_bytes() if is_present(record) else b""
    if await asyncio.to_thread(passwords.password_matches, password, recorded):
        return
    if not await asyncio.to_thread(passwords.password_matches, password, _root_hash(member) or b""):
        cost = member.state.auth.bcrypt_cost
        hashed = await asyncio.to_thread(passwords.hash_password, password.encode(), cost)
        request = pb.AuthUserChangePasswordRequest(name=ROOT, hashedPassword=passwords.encode_hash(hashed))
        change = partial(member.propose_internal, "auth_user_change_password", request)
        while (error := (await result_of(change)).error) is not None:
            member.log.warn("failed to change the password of root", error=error)
            if isinstance(error, AuthError):
                return
            await asyncio.sleep(RETRY_S)
        member.log.info("changed the password of root")
    with suppress(OSError):  # on a full disk, the next start writes it
        await asyncio.to_thread(write_record, member.config, password)


def _has_had_authentication(member: Member) -> bool:
    return member.state.auth.is_enabled or member.state.backend.get(Bucket.AUTH, ENABLED_KEY) is not None


async def _set_up(member: Member, password: str) -> None:
    cost = member.state.auth.bcrypt_cost
    hashed = await asyncio.to_thread(passwords.hash_password, password.encode(), cost)
    # A root user of an open cluster may have another password or none, which would lock the operator out.
    # Each member replaces it only once, so that members with different passwords come to an end.
    found = _root_hash(member)
    is_kept = found is None or await asyncio.to_thread(passwords.password_matches, password, found)
    unwanted = None if is_kept else found
    while not _has_had_authentication(member):
        kind, request = _next_step(member, hashed, unwanted)
        result = await result_of(partial(member.propose_internal, kind, request))
        if result.error is not None:
            if not isinstance(result.error, AuthError):  # otherwise another member was faster
                member.log.warn("failed to enable authentication; retrying", error=result.error)
            await asyncio.sleep(RETRY_S)


def _next_step(member: Member, hashed: bytes, unwanted: bytes | None) -> tuple[str, Message]:
    stored = _root_hash(member)
    if stored is None:
        return "auth_user_add", pb.AuthUserAddRequest(name=ROOT, hashedPassword=passwords.encode_hash(hashed))
    if stored == unwanted:
        return "auth_user_delete", pb.AuthUserDeleteRequest(name=ROOT)
    if not member.state.auth.has_role(ROOT, ROOT):
        return "auth_user_grant_role", pb.AuthUserGrantRoleRequest(user=ROOT, role=ROOT)
    return "auth_enable", pb.AuthEnableRequest()


def _root_hash(member: Member) -> bytes | None:
    """Return the hash of root's password, which is empty if it has none. Return None if there is no root."""
    row = member.state.backend.get(Bucket.AUTH_USERS, ROOT.encode())
    return None if row is None else bytes(User.FromString(row).password)
