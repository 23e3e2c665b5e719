"""The keys under a prefix as one validated object, which is replaced whenever they change."""

import inspect
import logging
from collections.abc import Callable
from itertools import groupby, islice
from typing import Any, Final, Self

from etcdpy.client.errors import InvalidValue
from etcdpy.client.keys import Key, as_bytes, prefix
from etcdpy.client.sync_async import AsyncMixin, AsyncResource, SyncResource
from etcdpy.client.view import Followed
from etcdpy.client.view.arguments import check_function
from etcdpy.client.view.changes import AsyncChanges, Changes
from etcdpy.client.view.follower import Follower
from etcdpy.client.view.snapshot import Entry, Transition, ViewSnapshot, differences
lazy from etcdpy.client.base import Calls

# Edits can arrive together. If the last one is bad, this many revisions before it are tried.
EARLIER_REVISIONS_MAX: Final = 10


class BaseConfig[T](Followed):
    """Base class of `Config` and `AsyncConfig`. Reads are local and are safe from any thread."""

    def __init__(self, client: Calls, start: Key, parse: Callable[[Any], T], allow_stale: bool) -> None:
        self._prefix = as_bytes(start)
        if self._prefix and not self._prefix.endswith(b"/"):
            raise ValueError(f"the prefix {start!r} must end with /, or it would also match its neighbours")
        check_function("parse", parse, "the nested data")
        if inspect.iscoroutinefunction(parse):
            raise TypeError("`parse` is not awaited, so it cannot be a coroutine function")
        self._parse = parse
        self._good: tuple[T] | tuple[()] = ()
        """The last good object. The tuple is new each time, even if `parse` returns the same object."""
        self._error: Exception | None = None
        follower = Follower(
            client._caller,
            prefix(self._prefix),
            _text_or_bytes,
            is_async=isinstance(self, AsyncMixin),
            allow_stale=allow_stale,
        )
        follower.before_publish = self._update
        super().__init__(client, follower)

    @property
    def value(self) -> T:
        """The last good object. It comes from one revision, and all readers share it."""
        self._follower.resume_if_forked()
        assert self._good, "`_open` raises without one"
        return self._good[0]

    @property
    def error(self) -> Exception | None:
        """Why the stored keys are invalid, usually the exception of `parse`. None if `value` shows them."""
        self._follower.resume_if_forked()
        return self._error

    def on_change(self, callback: Callable[[T], object]) -> Callable[[], None]:
        """Call `callback` with each new good object, as `View.on_change` does. Return an unsubscriber.

        A slow callback skips to the newest object.
        """
        check_function("callback", callback, "the new object")
        if inspect.iscoroutinefunction(callback) and not isinstance(self, AsyncMixin):
            raise TypeError("a coroutine function as a callback needs an AsyncClient")
        self._follower.resume_if_forked()
        kind = AsyncChanges if isinstance(self, AsyncMixin) else Changes
        reader: AsyncChanges[Any] | Changes[Any] = kind(self._follower, initial=False)
        seen = self._good

        def report(changes: object) -> object:
            nonlocal seen
            previous, seen = seen, self._good
            return callback(seen[0]) if seen and seen is not previous else None

        self._follower.start_callback(reader, report)
        return reader._close

    async def _open(self) -> Self:
        await super()._open()
        if not self._good:
            self._follower.close()
            raise InvalidValue(f"the keys under {self._prefix!r} are invalid: {self._error}") from self._error
        return self

    def _update(self, snapshot: ViewSnapshot[Any, Any], transitions: list[Transition] | None) -> None:
        before = self._follower.snapshot
        changed = differences(before, snapshot) if transitions is None else transitions
        if before.revision and not changed:
            return
        error = self._try(snapshot._entries())
        if error is not None and transitions:
            self._try_earlier(snapshot, transitions)
        self._error = error
        if error is not None and self._good:
            # The error's text stays out of the log, because validators quote values, which may be secrets.
            last = next(entry for entry in changed[-1][:2] if entry is not None)
            text = (
                "the keys under %r are invalid after a change of %r (%s), so the last good ones stay in use"
            )
            logging.getLogger("etcdpy.client").warning(text, self._prefix, last.key, type(error).__name__)

    def _try_earlier(self, snapshot: ViewSnapshot[Any, Any], transitions: list[Transition]) -> None:
        """Undo one revision after another, until the keys are valid."""
        entries = dict(snapshot._entries())
        revisions = [list(group) for _, group in groupby(transitions, key=lambda transition: transition[2])]
        for revision in islice(reversed(revisions[1:]), EARLIER_REVISIONS_MAX):
            for old, new, _ in reversed(revision):
                if old is not None:
                    entries[old.key] = old
                elif new is not None:
                    del entries[new.key]
            if self._try(entries) is None:
                return

    def _try(self, entries: dict[bytes, Entry]) -> Exception | None:
        try:
            self._good = (self._parse(_nest(entries, len(self._prefix))),)
        except Exception as error:  # noqa: BLE001 - the user's function; `error` reports it
            return error.with_traceback(None)  # the traceback would keep all keys alive
        return None


class Config[T](BaseConfig[T], SyncResource):
    """An object that stays in sync with the keys under a prefix. Leaving its `with` block closes it."""


class AsyncConfig[T](BaseConfig[T], AsyncResource):
    """An object that stays in sync with the keys under a prefix. Leaving its `async with` block closes it."""


def _text_or_bytes(value: bytes) -> str | bytes:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value


def _nest(entries: dict[bytes, Entry], prefix_bytes: int) -> object:
    """Undo what `apply --format=tree` does to a file. Raises ValueError if a key is also a folder."""
    root: dict[str, Any] = {}
    for key in sorted(entries):  # a key precedes those that it is a folder of
        *folders, name = key[prefix_bytes:].decode(errors="surrogateescape").split("/")
        node = root
        for folder in folders:
            node = node.setdefault(folder, {})
            if not isinstance(node, dict):
                raise ValueError(f"{folder!r} has a value, so it cannot also be a folder of {key!r}")
        value = entries[key].value
        if name or value:  # other tools mark a folder with an empty key that ends with a slash
            node[name] = value
    return _with_lists(root)


def _with_lists(node: dict[str, Any]) -> object:
    for name, child in node.items():
        if isinstance(child, dict):
            node[name] = _with_lists(child)
    if node and all(str(index) in node for index in range(len(node))):
        return [node[str(index)] for index in range(len(node))]
    return node
