"""A document, or the keys under a prefix, as one validated object that is replaced at each change."""

import inspect
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby, islice
from typing import Any, Final, Self

from etcdpy.client import compare, op
from etcdpy.client.errors import Closed, Conflict, InvalidValue
from etcdpy.client.keys import Key, as_bytes, prefix
from etcdpy.client.sync_async import AsyncMixin, AsyncResource, SyncResource, sync_or_async
from etcdpy.client.view import Followed
from etcdpy.client.view.arguments import check_function
from etcdpy.client.view.document import read_document, write_document
from etcdpy.client.view.follower import Follower
from etcdpy.client.view.snapshot import Entry, Transition, ViewSnapshot, differences
lazy from etcdpy.client.base import Calls

# Edits can arrive together. If the last one is bad, this many revisions before it are tried.
EARLIER_REVISIONS_MAX: Final = 10


class BaseConfig[T](Followed):
    """Base class of `Config` and `AsyncConfig`. Reads are local and are safe from any thread."""

    def __init__(
        self, client: Calls, key: Key, parse: Callable[[Any], T], default: object, required: bool, stale: bool
    ) -> None:
        self._client = client
        self._key = as_bytes(key)
        self._is_tree = self._key[-1:] in (b"", b"/")
        if default is not None and (self._is_tree or required):
            raise ValueError("`default` replaces a missing document, so it fits no prefix and no `required`")
        self._default = None if default is None else write_document(default)
        self._is_required = required
        self._has_had_keys = False
        self._subject = f"the settings {'under' if self._is_tree else 'in'} {self._key!r}"
        check_function("parse", parse, "the nested data")
        if inspect.iscoroutinefunction(parse):
            raise TypeError("`parse` is not awaited, so it cannot be a coroutine function")
        self._parse = parse
        self._good: tuple[T] | tuple[()] = ()
        """The last good object. The tuple is new each time, even if `parse` returns the same object."""
        self._error: Exception | None = None
        is_async = isinstance(self, AsyncMixin)
        follower = Follower(
            client._caller,
            prefix(self._key) if self._is_tree else self._key,
            _text_or_bytes if self._is_tree else None,
            is_async=is_async,
            allow_stale=stale,
        )
        self._reporter = client._caller.problems.reporter(self._subject, survives_fork=not is_async)
        follower.reporters.append(self._reporter)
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
        """Why the stored settings are not in use, usually the exception of `parse`. Otherwise None."""
        self._follower.resume_if_forked()
        return self._error

    def on_change(self, callback: Callable[[T], object]) -> Callable[[], None]:
        """Call `callback` with each new good object, as `View.on_change` does. Return an unsubscriber.

        A slow callback skips to the newest object.
        """
        reader = self._reader_for(callback, "the new object", initial=False)
        seen = self._good

        def report(changes: object) -> object:
            nonlocal seen
            previous, seen = seen, self._good
            return callback(seen[0]) if seen and seen is not previous else None

        return self._follower.start_callback(reader, report)

    def read(self) -> tuple[Any, int]:
        """Return a new copy of the document's plain data, and its revision, to change and `save` it.

        Raises:
            InvalidValue: the document is missing without a default, or is neither JSON nor YAML.
        """
        entry = self._stored()
        return self._data({self._key: entry} if entry else {}), entry.revision if entry else 0

    @sync_or_async
    async def save(self, document: object, *, revision: int | None = None) -> int:
        """Validate a document with `parse`, store it, and wait until `value` shows it. Return its revision.

        Args:
            document: JSON or YAML as `str` or `bytes`, which is stored as it is, or plain data.
            revision: that of the document to replace, from `read`. The default is the last one received.

        Raises:
            InvalidValue: the document is invalid, and was not written. The cause has the reason.
            Conflict: another client has changed the key since that revision.
            TypeError: the document is no plain data, but for example a model.
        """
        entry = self._stored()
        self._follower.check_open()
        if revision is None:
            revision = entry.revision if entry else 0
        stored = write_document(document, prefers_yaml=self._key.endswith((b".yaml", b".yml")))
        try:
            self._parse(read_document(stored))
        except Exception as error:
            raise InvalidValue(f"the new document for {self._key!r} is invalid: {error}") from error
        put = op.put(self._key, stored, lease=op.KEEP if revision else None)
        done = await self._client._run(op.txn(compare.mod_revision(self._key, "==", revision), put))
        # The outcome is known, so a view that lags must not turn it into another error.
        with suppress(TimeoutError, Closed):
            await self._follower.wait_for_revision(done.header.revision, self._timeout)
        if not done.succeeded:
            raise Conflict(f"another client has changed {self._key!r} since revision {revision}")
        return done.header.revision

    def _stored(self) -> Entry | None:
        if self._is_tree:
            raise ValueError(f"{self._subject} are no document; write their keys with `put` or `txn`")
        self._follower.resume_if_forked()
        return self._follower.snapshot._find(self._key)

    async def _open(self) -> Self:
        await super()._open()
        if not self._good:
            self._follower.close()
            raise InvalidValue(f"{self._subject} are invalid: {self._error}") from self._error
        return self

    def _update(self, snapshot: ViewSnapshot[Any, Any], transitions: list[Transition] | None) -> None:
        before = self._follower.snapshot
        changed = differences(before, snapshot) if transitions is None else transitions
        if before.revision and not changed:
            return
        entries = snapshot._entries()
        error = self._try(entries)
        if error is not None and transitions:
            self._try_earlier(snapshot, transitions)
        self._error = error
        has_keys = self._has_keys(entries)
        self._has_had_keys |= has_keys
        if error is not None and self._good:
            # Validators quote values, which may be secrets, so only the type of their errors is reported.
            cause = error.text if isinstance(error, InvalidValue) else type(error).__name__
            last = next(entry for entry in changed[-1][:2] if entry is not None)
            self._reporter.report(
                f"invalid after a change of {last.key!r} ({cause}); the last good ones stay in use"
            )
        elif self._has_had_keys and not has_keys:
            self._reporter.report("they have been deleted, so the defaults are in use")
        else:
            self._reporter.resolve()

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
            if self._has_keys(entries) and self._try(entries) is None:
                return

    def _try(self, entries: dict[bytes, Entry]) -> Exception | None:
        try:
            self._good = (self._parse(self._data(entries)),)
        except Exception as error:  # noqa: BLE001 - the user's function; `error` reports it
            return error.with_traceback(None)  # the traceback would keep all keys alive
        return None

    def _data(self, entries: dict[bytes, Entry]) -> Any:
        if self._is_tree:
            if self._is_required and not self._has_keys(entries):
                raise InvalidValue("there are no keys")
            return _nest(entries, len(self._key))
        stored = entries[self._key].value if entries else self._default
        if stored is None:
            raise InvalidValue("the key does not exist, and has no `default`; a prefix would end with /")
        return read_document(stored)

    def _has_keys(self, entries: dict[bytes, Entry]) -> bool:
        return any(entry.value or not key.endswith(b"/") for key, entry in entries.items())


class Config[T](BaseConfig[T], SyncResource):
    """An object that stays in sync with stored settings. Leaving its `with` block closes it."""


class AsyncConfig[T](BaseConfig[T], AsyncResource):
    """An object that stays in sync with stored settings. Leaving its `async with` block closes it."""


def _text_or_bytes(value: bytes) -> str | bytes:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value


def _nest(entries: dict[bytes, Entry], prefix_bytes: int) -> object:
    """Undo what `apply --format=tree` does to a file. Raises InvalidValue if a key is also a folder."""
    root: dict[str, Any] = {}
    for key in sorted(entries):  # a key precedes those that it is a folder of
        *folders, name = key[prefix_bytes:].decode(errors="surrogateescape").split("/")
        node = root
        for folder in folders:
            node = node.setdefault(folder, {})
            if not isinstance(node, dict):
                raise InvalidValue(f"{folder!r} has a value, so it cannot also be a folder of {key!r}")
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
