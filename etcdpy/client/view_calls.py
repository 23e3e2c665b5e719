"""The clients' `view`, `config`, `discover` and `register` methods, which import their modules lazily."""

from collections.abc import Callable
from typing import Any, Final, Literal, TypedDict, Unpack, overload

from etcdpy.client.lease import LeaseCalls
from etcdpy.client.sync_async import PendingResource, run_sync
lazy from etcdpy.client.keys import Key, Keys
lazy from etcdpy.client.recipes.discovery import AsyncRegistration, AsyncService, Registration, Service
lazy from etcdpy.client.view import AsyncView, View
lazy from etcdpy.client.view.config import AsyncConfig, Config

REGISTRATION_TTL_S: Final = 15


class ViewOptions(TypedDict, total=False):
    """The arguments of `view` that do not change its type."""

    keep_last_good: bool
    allow_stale: bool


class SyncViewCalls(LeaseCalls):
    """Views and service discovery for `Client`."""

    @overload
    def view(
        self,
        keys: Keys,
        *,
        decode: None = None,
        text_keys: Literal[False] = False,
        **options: Unpack[ViewOptions],
    ) -> View[bytes]: ...
    @overload
    def view(
        self, keys: Keys, *, decode: None = None, text_keys: Literal[True], **options: Unpack[ViewOptions]
    ) -> View[bytes, str]: ...
    @overload
    def view[T](
        self,
        keys: Keys,
        *,
        decode: Callable[[bytes], T],
        text_keys: Literal[False] = False,
        **options: Unpack[ViewOptions],
    ) -> View[T]: ...
    @overload
    def view[T](
        self,
        keys: Keys,
        *,
        decode: Callable[[bytes], T],
        text_keys: Literal[True],
        **options: Unpack[ViewOptions],
    ) -> View[T, str]: ...
    def view(
        self,
        keys: Keys,
        *,
        decode: Callable[[bytes], Any] | None = None,
        keep_last_good: bool = False,
        text_keys: bool = False,
        allow_stale: bool = False,
    ) -> View[Any, Any]:
        """Load a range of keys into a read-only mapping that stays in sync with the cluster until closed.

        Args:
            keys: the result of `prefix`, `between` or `from_key`, or a single key.
            decode: converts each stored value, for example `json.loads`. If it raises an exception, that key
                is listed in `errors`, and reading its value raises `InvalidValue`.
            keep_last_good: if `decode` fails, keep the key's previous value. The key is still listed in
                `errors`.
            text_keys: return keys as `str`. Bytes that are not UTF-8 become surrogates, as in file names.
            allow_stale: if the view is not current within `dial_timeout`, as without a quorum, start from a
                member's local data. `is_stale` is then true until the view has connected.

        Raises:
            PermissionDenied: the user lacks read permission for all or part of the range.
            EtcdError: the keys could not be read within the client's timeout.
        """
        return run_sync(View(self, keys, decode, keep_last_good, text_keys, allow_stale)._open())

    def config[T](
        self,
        prefix: Key,
        parse: Callable[[Any], T],
        *,
        default: object = None,
        required: bool = False,
        allow_stale: bool = False,
    ) -> Config[T]:
        """Build one object from stored settings, and build it again whenever they change.

        Args:
            prefix: a key that holds JSON or YAML, or a prefix of keys if it ends with `/` or is empty.
                Those keys are split at `/` into dictionaries, and one with exactly the names 0, 1, 2 and so
                on becomes a list. Their values are `str`, or `bytes` if they are not UTF-8.
            parse: validates nested data, for example a pydantic model's `model_validate`. If it raises, the
                last good object stays.
            default: the document, as for `Config.save`, to use while the key is missing.
            required: treat a prefix without keys as invalid, like a missing document without a default.
            allow_stale: as for `view`.

        Raises:
            InvalidValue: the settings are missing or invalid at the start. The cause has the reason.
            EtcdError: as for `view`.
        """
        return run_sync(Config(self, prefix, parse, default, required, allow_stale)._open())

    def discover(self, service: Key, *, allow_stale: bool = False) -> Service:
        """Return a view of a service's instances, including instances registered by Go programs.

        Raises:
            EtcdError: as for `view`, which also describes `allow_stale`.
        """
        return run_sync(Service(self, service, allow_stale)._open())

    def register(
        self,
        service: Key,
        address: str,
        *,
        metadata: object = None,
        name: Key | None = None,
        ttl: int = REGISTRATION_TTL_S,
    ) -> Registration:
        """Register an address for a service, and register it again whenever its lease or key is lost.

        Args:
            service: the name of the service, which Go's `naming/endpoints` calls the target.
            address: the address of this instance, usually `host:port`.
            metadata: any JSON value.
            name: the last part of the key `service/name`. The default is the address.
            ttl: seconds after which the address disappears if this process has died.

        Raises:
            PermissionDenied: the user lacks read or write permission for the key.
            EtcdError: the key could not be written within the client's timeout.
        """
        return run_sync(Registration(self, service, address, metadata, name, ttl)._open())


class AsyncViewCalls(LeaseCalls):
    """Views and service discovery for `AsyncClient`. Await each result, or enter it with `async with`."""

    @overload
    def view(
        self,
        keys: Keys,
        *,
        decode: None = None,
        text_keys: Literal[False] = False,
        **options: Unpack[ViewOptions],
    ) -> PendingResource[AsyncView[bytes]]: ...
    @overload
    def view(
        self, keys: Keys, *, decode: None = None, text_keys: Literal[True], **options: Unpack[ViewOptions]
    ) -> PendingResource[AsyncView[bytes, str]]: ...
    @overload
    def view[T](
        self,
        keys: Keys,
        *,
        decode: Callable[[bytes], T],
        text_keys: Literal[False] = False,
        **options: Unpack[ViewOptions],
    ) -> PendingResource[AsyncView[T]]: ...
    @overload
    def view[T](
        self,
        keys: Keys,
        *,
        decode: Callable[[bytes], T],
        text_keys: Literal[True],
        **options: Unpack[ViewOptions],
    ) -> PendingResource[AsyncView[T, str]]: ...
    def view(
        self,
        keys: Keys,
        *,
        decode: Callable[[bytes], Any] | None = None,
        keep_last_good: bool = False,
        text_keys: bool = False,
        allow_stale: bool = False,
    ) -> PendingResource[AsyncView[Any, Any]]:
        """Load a range of keys into a mapping that stays in sync with the cluster; see `Client.view`."""
        return PendingResource(AsyncView(self, keys, decode, keep_last_good, text_keys, allow_stale)._open())

    def config[T](
        self,
        prefix: Key,
        parse: Callable[[Any], T],
        *,
        default: object = None,
        required: bool = False,
        allow_stale: bool = False,
    ) -> PendingResource[AsyncConfig[T]]:
        """Build one object from stored settings, and keep it current; see `Client.config`."""
        return PendingResource(AsyncConfig(self, prefix, parse, default, required, allow_stale)._open())

    def discover(self, service: Key, *, allow_stale: bool = False) -> PendingResource[AsyncService]:
        """Return a view of the instances of a service; see `Client.discover`."""
        return PendingResource(AsyncService(self, service, allow_stale)._open())

    def register(
        self,
        service: Key,
        address: str,
        *,
        metadata: object = None,
        name: Key | None = None,
        ttl: int = REGISTRATION_TTL_S,
    ) -> PendingResource[AsyncRegistration]:
        """Register an address for a service, and keep it registered; see `Client.register`."""
        return PendingResource(AsyncRegistration(self, service, address, metadata, name, ttl)._open())
