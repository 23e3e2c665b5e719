"""Decorators that expose one coroutine function both as a blocking method and as an awaitable method.

Every client operation is written once, as a coroutine that awaits only functions of its transport: send a
request, sleep, wait for a condition. With asyncio these functions suspend. In the synchronous client they
block the calling thread and return, so the coroutine never suspends and `run_sync` completes it in one step.
A synchronous call needs no event loop, no second thread and no generated code.

Each decorator holds both forms of the method. A subclass of `SyncMixin` or `AsyncMixin` gets the matching
form as an ordinary method, so that `inspect` and `unittest.mock` can introspect it. `__get__` exists only for
type checkers.
"""

import functools
import logging
from annotationlib import Format
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterator
from typing import TYPE_CHECKING, Any, Concatenate, Self, cast, overload
lazy import inspect

from etcdpy.client.errors import EtcdError


class _TwoFunctions:
    """The blocking and the awaitable form of a method."""

    def __init__(self, blocking: Callable[..., Any], awaitable: Callable[..., Any]) -> None:
        self.blocking = blocking
        self.awaitable = awaitable


def _install_methods(cls: type, choose: Callable[[_TwoFunctions], object]) -> None:
    for name in dir(cls):
        if isinstance(found := inspect.getattr_static(cls, name, None), _TwoFunctions):
            setattr(cls, name, choose(found))


def _wrap_result(function: Callable[..., Any], wrap: Callable[[Any], object]) -> Callable[..., Any]:
    @functools.wraps(function)
    def method(*args: Any, **kwargs: Any) -> object:
        return wrap(function(*args, **kwargs))

    # Newer versions of `unittest.mock` follow `__wrapped__`, and would mock a coroutine function.
    del vars(method)["__wrapped__"]
    # The annotations may name the class that is being defined, so they stay text.
    vars(method)["__signature__"] = inspect.signature(function, annotation_format=Format.STRING)
    return method


class SyncMixin:
    """Marks a class whose decorated methods block."""

    __slots__ = ()

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        _install_methods(cls, lambda method: method.blocking)


class AsyncMixin:
    """Marks a class whose decorated methods are awaited."""

    __slots__ = ()

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        _install_methods(cls, lambda method: method.awaitable)


class _Resource:
    """Hooks for entering and leaving a `with` block. One override serves both `with` and `async with`."""

    __slots__ = ()
    _must_be_released = True

    async def _enter(self) -> None:
        """Start the block."""

    async def _exit(self, error: BaseException | None) -> None:
        """End the block. `error` is the exception that the block raised, or None."""
        raise NotImplementedError

    async def _leave(self, error: BaseException | None) -> None:
        try:
            await self._exit(error)
        except EtcdError as failure:
            if error is None and self._must_be_released:
                raise
            # A second exception would replace the block's own. A loop that retries after an EtcdError would
            # then swallow a cancellation or an exit, and the program could not be stopped during an outage.
            logging.getLogger("etcdpy.client").warning(
                "the %s could not be released, and lasts at most as long as its lease: %s",
                type(self).__name__,
                failure,
            )


class SyncResource(_Resource, SyncMixin):
    """A `SyncMixin` that supports `with`."""

    __slots__ = ()

    def __enter__(self) -> Self:
        run_sync(self._enter())
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        run_sync(self._leave(error))


class AsyncResource(_Resource, AsyncMixin):
    """An `AsyncMixin` that supports `async with`."""

    __slots__ = ()

    async def __aenter__(self) -> Self:
        await self._enter()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        await self._leave(error)


def run_sync[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast("T", end.value)
    coroutine.close()
    raise AssertionError("a coroutine of the synchronous client has suspended")


def iterate_sync[T](iterator: AsyncIterator[T]) -> Iterator[T]:
    """Iterate over an asynchronous iterator that never suspends."""
    try:
        while True:
            try:
                item = run_sync(cast("Coroutine[Any, Any, T]", iterator.__anext__()))
            except StopAsyncIteration:
                return
            yield item
    finally:
        close = getattr(iterator, "aclose", None)
        if close is not None:
            run_sync(close())


class sync_or_async[S, **P, T](_TwoFunctions):  # noqa: N801 - it is used as a decorator
    """Decorator for a coroutine method: awaited on an `AsyncMixin`, blocking on a `SyncMixin`."""

    def __init__(self, function: Callable[Concatenate[S, P], Coroutine[Any, Any, T]]) -> None:
        super().__init__(_wrap_result(function, run_sync), function)

    if TYPE_CHECKING:

        @overload
        def __get__(self, instance: None, owner: type) -> Callable[..., Any]: ...
        @overload
        def __get__(self, instance: SyncMixin, owner: type) -> Callable[P, T]: ...
        @overload
        def __get__(self, instance: AsyncMixin, owner: type) -> Callable[P, Coroutine[Any, Any, T]]: ...
        def __get__(self, instance: Any, owner: type) -> Any: ...


class sync_or_async_iterator[S, **P, T](_TwoFunctions):  # noqa: N801 - it is used as a decorator
    """Decorator for an async generator method. On a `SyncMixin`, the method returns a plain iterator."""

    def __init__(self, function: Callable[Concatenate[S, P], AsyncIterator[T]]) -> None:
        super().__init__(_wrap_result(function, iterate_sync), function)

    if TYPE_CHECKING:

        @overload
        def __get__(self, instance: None, owner: type) -> Callable[..., Any]: ...
        @overload
        def __get__(self, instance: SyncMixin, owner: type) -> Callable[P, Iterator[T]]: ...
        @overload
        def __get__(self, instance: AsyncMixin, owner: type) -> Callable[P, AsyncIterator[T]]: ...
        def __get__(self, instance: Any, owner: type) -> Any: ...


class sync_or_async_resource[SyncT, AsyncT: AsyncResource]:  # noqa: N801 - it is used as a decorator
    """Decorator for a coroutine method that returns a context manager, such as a watch or a lease.

    On an `AsyncMixin` the call can be awaited or entered directly:

        watch = await client.watch("key")
        async with client.watch("key") as watch: ...

    Args:
        sync_type: the class that the method returns on a `SyncMixin`.
        async_type: the class that it returns on an `AsyncMixin`.
    """

    def __init__(self, sync_type: type[SyncT], async_type: type[AsyncT]) -> None:
        """The arguments exist only for type checkers."""

    def __call__[S, **P](
        self, function: Callable[Concatenate[S, P], Coroutine[Any, Any, Any]]
    ) -> _ResourceMethod[P, SyncT, AsyncT]:
        return _ResourceMethod(function)


class _ResourceMethod[**P, SyncT, AsyncT: AsyncResource](_TwoFunctions):
    """The method that `sync_or_async_resource` returns."""

    def __init__(self, function: Callable[..., Coroutine[Any, Any, Any]]) -> None:
        super().__init__(_wrap_result(function, run_sync), _wrap_result(function, PendingResource))

    if TYPE_CHECKING:

        @overload
        def __get__(self, instance: None, owner: type) -> Callable[..., Any]: ...
        @overload
        def __get__(self, instance: SyncMixin, owner: type) -> Callable[P, SyncT]: ...
        @overload
        def __get__(self, instance: AsyncMixin, owner: type) -> Callable[P, PendingResource[AsyncT]]: ...
        def __get__(self, instance: Any, owner: type) -> Any: ...


class PendingResource[AsyncT: AsyncResource](Coroutine[Any, Any, AsyncT]):
    """A resource that is being opened: `await` it, run it as a task, or enter it with `async with`."""

    def __init__(self, coroutine: Coroutine[Any, Any, AsyncT]) -> None:
        self._coroutine = coroutine
        self._resource: AsyncT | None = None

    def __await__(self) -> Generator[Any, Any, AsyncT]:
        return self._coroutine.__await__()

    def send(self, value: Any, /) -> Any:
        """Resume the coroutine. asyncio tasks call this method."""
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an exception in the coroutine."""
        return self._coroutine.throw(*error)

    def close(self) -> None:
        """Close the coroutine."""
        self._coroutine.close()

    async def __aenter__(self) -> AsyncT:
        self._resource = await self._coroutine
        await self._resource.__aenter__()
        return self._resource

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        assert self._resource is not None, "left before it was entered"
        await self._resource.__aexit__(kind, error, trace)
