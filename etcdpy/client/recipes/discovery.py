"""Service discovery, using the same key and value format as `naming/endpoints` in etcd's Go client.

Each instance of a service has the key `SERVICE/NAME`, attached to its lease. The value is JSON:
`{"Op":0,"Addr":"10.0.0.1:80","Metadata":null}`.
"""

import contextlib
import json
import os
import time
from dataclasses import dataclass
from typing import Any, Final, Self

from etcdpy.client import compare, op, rpcs
from etcdpy.client.arguments import checked_ttl
from etcdpy.client.errors import AuthFailed, EtcdError, LeaseNotFound, PermissionDenied
from etcdpy.client.keys import Key, prefix
from etcdpy.client.recipes.waiting_line import revoke_briefly
from etcdpy.client.sync_async import AsyncMixin, AsyncResource, SyncResource, sync_or_async
from etcdpy.client.transport.retry import PAUSE_MAX_S, REFUSAL_PAUSE_S_MAX
from etcdpy.client.view import AsyncView, BaseView, View
from etcdpy.client.view.arguments import checked_name
from etcdpy.client.view.changes import BaseChanges
from etcdpy.client.view.follower import Follower
lazy from etcdpy.client.base import Calls
lazy from etcdpy.client.lease import BaseLease, LeaseCalls

# Interval at which a registration checks its lease. A deletion of its key is detected immediately.
LOOK_INTERVAL_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Instance:
    """One registered instance of a service.

    Attributes:
        address: the address of the instance, usually `host:port`.
        metadata: any JSON value; None if there is no metadata.
    """

    address: str
    metadata: Any = None


def encode_instance(instance: Instance) -> bytes:
    """Encode an instance for storage. Raises TypeError or ValueError if the metadata is not JSON."""
    fields = {"Op": 0, "Addr": instance.address, "Metadata": instance.metadata}
    try:
        return json.dumps(fields, separators=(",", ":"), allow_nan=False).encode()
    except (TypeError, ValueError) as error:
        raise type(error)(f"the metadata cannot be stored as JSON: {error}") from None


def decode_instance(value: bytes) -> Instance:
    """Decode a stored instance. As in Go, field names are case-insensitive."""
    parsed = json.loads(value)
    fields = (
        {name.lower(): field_value for name, field_value in parsed.items()}
        if isinstance(parsed, dict)
        else {}
    )
    address = fields.get("addr")
    if not isinstance(address, str) or not address:
        raise ValueError('an instance is a JSON object with an address in "Addr"')
    return Instance(address, fields.get("metadata"))


async def write_registration(client: Calls, key: bytes, value: bytes, lease: int) -> int:
    """Write a key, unless it was modified after this function started. Return the store's revision.

    The condition makes retries safe: a duplicate or delayed request cannot overwrite a newer registration.
    """
    revision = (await client._run(op.get(key, count_only=True))).header.revision
    txn = op.txn(compare.mod_revision(key, "<", revision + 1), op.put(key, value, lease=lease))
    return (await client._send(rpcs.TXN, txn.request, repeatable=True, writes=True)).header.revision


class BaseService(BaseView[Instance]):
    """Base class of `Service` and `AsyncService`."""

    _omits_invalid = True  # one broken registration must not hide the other instances

    def __init__(self, client: LeaseCalls, service: Key, allow_stale: bool) -> None:
        keys = prefix(checked_name("service", service) + b"/")
        super().__init__(client, keys, decode_instance, allow_stale=allow_stale)

    @property
    def addresses(self) -> list[str]:
        """The currently registered addresses, sorted and without duplicates."""
        return sorted({instance.address for instance in self.values()})


class Service(BaseService, View[Instance]):
    """A `View` that maps keys to the registered instances of a service."""


class AsyncService(BaseService, AsyncView[Instance]):
    """An `AsyncView` that maps keys to the registered instances of a service."""


class BaseRegistration:
    """Base class of `Registration` and `AsyncRegistration`.

    Attributes:
        key: the key of this instance.
    """

    _must_be_released = False

    def __init__(
        self, client: LeaseCalls, service: Key, address: str, metadata: object, name: Key | None, ttl: int
    ) -> None:
        _check_address(address)
        own_name = checked_name("address", address) if name is None else checked_name("name", name)
        self.key = checked_name("service", service) + b"/" + own_name
        self._client = client
        self._value = encode_instance(Instance(address, metadata))
        self._ttl = checked_ttl(ttl, is_positive=True)
        self._pid = os.getpid()
        self._lease: BaseLease | None = None
        self._written_with = 0
        """The lease with which the key was last written."""
        self._has_spare_key = False
        self._problem = client._caller.problems.reporter(f"the registration of {self.key!r}")
        self._unseen_revision = 0
        """The revision of our last write. The key may appear missing until the follower reaches it."""
        self._follower = Follower(client._caller, self.key, None, is_async=isinstance(self, AsyncMixin))

    @property
    def is_registered(self) -> bool:
        """Whether the lease is held and the key exists, as far as this process knows."""
        lease = self._lease
        return lease is not None and lease.is_held and self.key in self._follower.snapshot

    @sync_or_async
    async def close(self) -> None:
        """Remove the address immediately. In a forked child, the parent's registration is left in place.

        Raises:
            EtcdError: the cluster could not be reached in 2 s. The address then disappears within its TTL.
        """
        await self._exit(None)

    async def _open(self) -> Self:
        caller = self._client._caller
        deadline = caller.deadline(self._client._timeout)
        try:
            await self._follower.start(None if deadline is None else deadline - time.monotonic())
            changes: BaseChanges[bytes] = BaseChanges(self._follower, initial=False)
            await self._write()
            caller.transport.run_in_background(self._keep_registered(changes), "registration")
        except BaseException:
            with contextlib.suppress(EtcdError):  # the first error is the one to report
                await self._exit(None)
            raise
        return self

    async def _exit(self, error: BaseException | None) -> None:
        self._follower.close()
        self._problem.close()
        if self._lease is not None and self._pid == os.getpid() and not self._client._caller.is_closed:
            await revoke_briefly(self._lease)

    async def _keep_registered(self, changes: BaseChanges[bytes]) -> None:
        failure = ""
        while not (self._follower.has_ended or self._client._caller.is_closed):
            try:
                if self._needs_write():
                    self._problem.report(failure or "its key or its lease is lost")
                    await self._write()
                if await self._secure_address():
                    self._problem.resolve()
                else:
                    self._problem.report("another process has taken its name for another address")
                failure = ""
                with contextlib.suppress(TimeoutError):
                    await changes._next(LOOK_INTERVAL_S)
            # OSError means an unusable TLS file, and RuntimeError means that no thread can be started.
            except (EtcdError, OSError, RuntimeError) as error:
                if not self._follower.has_ended:
                    self._problem.report(failure := f"it cannot be written: {error}")
                    pause_s = REFUSAL_PAUSE_S_MAX if isinstance(error, AuthFailed) else PAUSE_MAX_S
                    await self._client._caller.transport.sleep(pause_s)
        if self._client._caller.term is not None and not self._follower.is_closed_by_user:
            with contextlib.suppress(EtcdError):  # the key then expires
                await self._exit(None)

    async def _secure_address(self) -> bool:
        """Write a second key if ours is taken by a process that may exit first. False for another address."""
        kv = self._follower.snapshot.kv(self.key)
        lease = self._written_with
        if self._has_spare_key or kv is None or kv.lease == lease or kv.mod_revision < self._unseen_revision:
            return True
        with contextlib.suppress(ValueError, PermissionDenied):  # an invalid value, or a right to one key
            if decode_instance(kv.value).address != decode_instance(self._value).address:
                return False
            await write_registration(self._client, b"%s/%x" % (self.key, lease), self._value, lease)
        self._has_spare_key = True
        return True

    def _needs_write(self) -> bool:
        lease = self._lease
        if lease is None or not lease.is_held or self._written_with != lease.id:
            return True
        snapshot = self._follower.snapshot
        if not self._follower.is_connected or snapshot.revision < self._unseen_revision:
            return False
        self._unseen_revision = 0  # a restore may lower the revision
        kv = snapshot.kv(self.key)
        # A key with a different lease belongs to another process. If we overwrote it, the two processes would
        # keep overwriting each other.
        return kv is None or kv.lease == 0 or (kv.lease == lease.id and kv.value != self._value)

    async def _write(self) -> None:
        """Write the key, with a new lease if the old one is lost."""
        try:
            revision = await self._put()
        except LeaseNotFound:
            revision = await self._put()
        self._unseen_revision = revision
        # Wait for the follower to see the write, or `is_registered` would still be false.
        with contextlib.suppress(TimeoutError):
            await self._follower.wait_for_revision(revision, LOOK_INTERVAL_S)

    async def _put(self) -> int:
        client = self._client
        lease = self._lease
        if lease is None or not lease.is_held:
            self._follower.check_open()
            lease = await client._lease(self._ttl, 0)
            self._lease = lease
            if self._follower.has_ended:  # a concurrent `close` missed this lease
                await lease._revoke()
        self._follower.check_open()
        try:
            revision = await write_registration(client, self.key, self._value, lease.id)
        except LeaseNotFound:
            client._lease_stream.mark_gone(lease.id)
            raise
        self._written_with = lease.id
        self._has_spare_key = False
        return revision


class Registration(BaseRegistration, SyncResource):
    """An address that stays registered until this object or its client is closed, or the process ends."""


class AsyncRegistration(BaseRegistration, AsyncResource):
    """An address that stays registered until this object or its client is closed, or the process ends."""


def _check_address(address: object) -> None:
    if not isinstance(address, str):
        raise TypeError(f'`address` is a text such as "10.0.0.1:80", not {address!r}')
    if not address:
        raise ValueError("`address` is empty")
