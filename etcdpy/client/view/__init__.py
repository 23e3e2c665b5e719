"""Views: read-only mappings that mirror a range of keys in the cluster. This file defines the public classes.

follower    the background coroutine that keeps a view current and reconnects; read it first
session     one connection: the initial read, the watch, and the checks for a lagging or restored cluster
snapshot    the immutable contents at one revision
changes     iterators and callbacks over the changes, each with a bounded backlog
config      a document, or all keys of a view, as one validated object
document    reads and writes the JSON or YAML of `config`
arguments   validation of the arguments of views and service discovery
"""

import inspect
import sys
import threading
from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from typing import Any, Self, overload

from etcdpy.client.arguments import checked_timeout
from etcdpy.client.sync_async import AsyncMixin, AsyncResource, SyncResource, sync_or_async
from etcdpy.client.transport.caller import DEFAULT, Default, Timeout
from etcdpy.client.view.arguments import check_function, check_keys
from etcdpy.client.view.changes import AsyncChanges, BaseChanges, Changes, ChangeSet
from etcdpy.client.view.follower import Follower
lazy from etcdpy.client.base import Calls
lazy from etcdpy.client.errors import EtcdError
lazy from etcdpy.client.keys import Key, Keys
lazy from etcdpy.client.view.snapshot import ViewSnapshot

_Copies = dict[object, tuple["ViewSnapshot[Any, Any]", list[Any]]]
"""The `dict(view)` calls in progress, by call site. Each has a snapshot and its unread keys, reversed."""


class _CopyableKeys[K = bytes](KeysView[K]):
    """A snapshot's keys. They make `dict(view)` and `{**view}` read all values from that same snapshot.

    Both expressions call `keys`, iterate over the result and look up each key. A program that does the same
    in its own loop must get current values instead. Only the call site distinguishes the two cases: a copy
    runs entirely within one bytecode instruction of its caller.
    """

    __slots__ = ("_copies", "_site", "_snapshot")

    def __init__(self, snapshot: ViewSnapshot[Any, K], site: object, copies: _Copies) -> None:
        super().__init__(snapshot)
        self._snapshot = snapshot
        self._site = site
        self._copies = copies

    def __iter__(self) -> Iterator[K]:
        if self._snapshot and self._site == _call_site():
            self._copies[self._site] = (self._snapshot, list(self._snapshot)[::-1])
        return iter(self._snapshot)


class Followed:
    """Base class of the objects that a `Follower` keeps current."""

    def __init__(self, client: Calls, follower: Follower) -> None:
        self._follower = follower
        timeout = client._timeout
        self._timeout = client._caller.settings.timeout if isinstance(timeout, Default) else timeout

    @property
    def is_connected(self) -> bool:
        """Whether the view is connected. A disconnected view keeps its contents and tries to reconnect."""
        self._follower.resume_if_forked()
        return self._follower.is_connected

    @property
    def is_stale(self) -> bool:
        """Whether the view has started from local data with `allow_stale`, and has not connected since."""
        return self._follower.is_stale

    @property
    def connection_error(self) -> EtcdError | None:
        """Why the connection broke or the last attempt to connect failed. None once the view reconnects."""
        return self._follower.error

    @sync_or_async
    async def wait_for_revision(self, revision: int, timeout: Timeout = DEFAULT) -> None:
        """Wait until the view is connected and shows this revision or a later one.

        Behind etcd's gRPC proxy, or with etcd before 3.4.31 and 3.5.13, this can take a second and a reload.

        Args:
            revision: for example `client.put(...).header.revision`. The write can be outside the view.
            timeout: seconds, or None for no limit. The default is the client's timeout.

        Raises:
            TimeoutError: the timeout has expired.
            Closed: the view or its client is closed.
        """
        given: object = revision
        if not isinstance(given, int) or isinstance(given, bool):
            kind = type(revision).__name__
            raise TypeError(f"a revision is an integer, such as `result.header.revision`, not {kind}")
        if revision < 0:
            raise ValueError(f"a revision cannot be negative: {revision}")
        await self._follower.wait_for_revision(revision, self._seconds(timeout))

    @sync_or_async
    async def wait_connected(self, timeout: Timeout = DEFAULT) -> None:
        """Wait until the view is connected. See `wait_for_revision` for the timeout and the errors."""
        await self._follower.wait_for_revision(0, self._seconds(timeout))

    @sync_or_async
    async def close(self) -> None:
        """Stop updating the view, and end its iterators and callbacks. Its contents remain readable."""
        self._follower.close()

    async def _open(self) -> Self:
        await self._follower.start(self._timeout)
        return self

    async def _exit(self, error: BaseException | None) -> None:
        self._follower.close()

    def _reader_for(self, callback: object, argument: str, initial: bool) -> BaseChanges[Any, Any]:
        check_function("callback", callback, argument)
        if inspect.iscoroutinefunction(callback) and not isinstance(self, AsyncMixin):
            raise TypeError("a coroutine function as a callback needs an AsyncClient")
        self._follower.resume_if_forked()
        kind = AsyncChanges if isinstance(self, AsyncMixin) else Changes
        return kind(self._follower, initial=initial)

    def _seconds(self, timeout: Timeout) -> float | None:
        return self._timeout if isinstance(timeout, Default) else checked_timeout(timeout)


class BaseView[T, K = bytes](Followed, Mapping[Any, T]):
    """Base class of `View` and `AsyncView`. Reads are local and are safe from any thread.

    Each read, iteration or copy sees one revision; use `snapshot` for several reads at the same revision.
    Keys can be looked up as `bytes` or `str`. All readers share the decoded values, so do not modify them.
    Reading a value that could not be decoded raises `InvalidValue`.
    """

    _omits_invalid = False

    def __init__(
        self,
        client: Calls,
        keys: Keys,
        decode: Callable[[bytes], T] | None,
        keep_last_good: bool = False,
        text_keys: bool = False,
        allow_stale: bool = False,
    ) -> None:
        check_keys(keys)
        if decode is not None:
            check_function("decode", decode, "the stored bytes")
        if inspect.iscoroutinefunction(decode):
            raise TypeError("`decode` is not awaited, so it cannot be a coroutine function")
        follower = Follower(
            client._caller,
            keys,
            decode,
            is_async=isinstance(self, AsyncMixin),
            keep_last_good=keep_last_good,
            text_keys=text_keys,
            omits_invalid=self._omits_invalid,
            allow_stale=allow_stale,
        )
        super().__init__(client, follower)
        self._copies: _Copies = {}

    def snapshot(self) -> ViewSnapshot[T, K]:
        """Return the current contents as an immutable mapping, without copying them."""
        self._follower.resume_if_forked()
        return self._follower.snapshot

    @property
    def revision(self) -> int:
        """The revision that the view shows. It can decrease if the cluster is restored from a backup."""
        return self.snapshot().revision

    @property
    def errors(self) -> dict[K, Exception]:
        """The keys whose values could not be decoded, mapped to the exception that `decode` raised."""
        return self.snapshot().errors

    @overload
    def get(self, key: Key, /) -> T | None: ...
    @overload
    def get[D](self, key: Key, /, default: D) -> T | D: ...
    def get(self, key: Key, /, default: object = None) -> object:
        """Return the value of a key, or `default` if the key is not in the view. Raises InvalidValue."""
        return self.snapshot().get(key, default)

    def keys(self) -> KeysView[K]:
        """Return the keys at the current revision, in order."""
        return _CopyableKeys(self.snapshot(), _call_site(), self._copies)

    def values(self) -> ValuesView[T]:
        """Return the values at the current revision, in key order."""
        return self.snapshot().values()

    def items(self) -> ItemsView[K, T]:
        """Return the keys and values at the current revision, in key order."""
        return self.snapshot().items()

    def __getitem__(self, key: Key) -> T:
        if self._copies and (found := self._copies.get(site := _call_site())) is not None:
            snapshot, remaining = found
            is_next = remaining.pop() is key
            if not (is_next and remaining):
                del self._copies[site]
            if is_next:
                value: T = snapshot[key]
                return value
        return self.snapshot()[key]

    def __contains__(self, key: object) -> bool:
        return key in self.snapshot()

    def __iter__(self) -> Iterator[K]:
        return iter(self.snapshot())

    def __len__(self) -> int:
        return len(self.snapshot())

    def __repr__(self) -> str:
        follower = self._follower
        contents = f"{len(follower.snapshot)} keys at revision {follower.snapshot.revision}"
        state = "connected" if follower.is_connected else "not connected"
        return f"<{type(self).__name__} of {follower.keys!r}: {contents}, {state}>"


class View[T, K = bytes](BaseView[T, K], SyncResource):
    """A read-only mapping that stays in sync with the cluster. Leaving its `with` block closes it."""

    def changes(self, *, initial: bool = False) -> Changes[T, K]:
        """Return an iterator over all future changes, grouped into change sets.

        Args:
            initial: start with a change set that has a put for each existing key, unless the view is empty.
        """
        self._follower.resume_if_forked()
        return Changes(self._follower, initial=initial)

    def on_change(
        self, callback: Callable[[ChangeSet[T, K]], object], *, initial: bool = False
    ) -> Callable[[], None]:
        """Call `callback` with each future change set. Return a function that unsubscribes the callback.

        Each callback runs in its own thread, so it may block. An exception appears in `problems`.

        Args:
            initial: as for `changes`.
        """
        return self._follower.start_callback(self._reader_for(callback, "the change set", initial), callback)


class AsyncView[T, K = bytes](BaseView[T, K], AsyncResource):
    """A read-only mapping that stays in sync with the cluster. Leaving its `async with` block closes it."""

    def changes(self, *, initial: bool = False) -> AsyncChanges[T, K]:
        """Return an asynchronous iterator over all future changes, grouped into change sets.

        Args:
            initial: start with a change set that has a put for each existing key, unless the view is empty.
        """
        return AsyncChanges(self._follower, initial=initial)

    def on_change(
        self, callback: Callable[[ChangeSet[T, K]], object], *, initial: bool = False
    ) -> Callable[[], None]:
        """Call `callback` with each future change set. Return a function that unsubscribes the callback.

        Each callback runs in its own task. A coroutine function is awaited and may be slow; an ordinary
        function must not block. An exception appears in `problems`.

        Args:
            initial: as for `changes`.
        """
        return self._follower.start_callback(self._reader_for(callback, "the change set", initial), callback)


def _call_site() -> object:
    """Return a value that identifies the frame and bytecode instruction two levels up the stack."""
    frame = sys._getframe(1).f_back
    return threading.get_ident() if frame is None else (id(frame), frame.f_code, frame.f_lasti)
