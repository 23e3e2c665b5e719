"""Decides how a transport reaches each endpoint, and when it needs a new channel.

A grpcio channel keeps the certificates with which it was opened, so renewed files need a new channel. grpcio
also rejects certificates that etcd's client accepts, such as those with P-521 or Ed25519 keys. If grpcio's
handshake fails but a handshake under etcd's rules succeeds, the endpoint is reached through a `Tunnel`, which
is slower.
"""

import contextlib
import math
import os
import re
import ssl
import time
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final
lazy from pathlib import Path

import grpc
import grpc.aio

from etcdpy.client.errors import NotSent, error_from_rpc
from etcdpy.client.settings import Endpoint, Option, Settings, Tls, proxy_for
from etcdpy.client.transport import forks
from etcdpy.foundation.systems.sockets import dialed_host
lazy from etcdpy.net.tls.files import READ_BYTES_MAX
lazy from etcdpy.net.tls.settings import Setup, file_stamps
lazy from etcdpy.net.tls.tunnel import Tunnel
lazy from etcdpy.net.tls.watched_files import WatchedFiles

if TYPE_CHECKING:
    from etcdpy.net.tls.contexts import Observer

    # The target, options and credentials of a channel.
    Route = tuple[str, list[Option], grpc.ChannelCredentials | None]

# Minimum interval between checks for renewed TLS files, and between diagnoses of a failed handshake.
CHECK_INTERVAL_S: Final = 1.0
# How long a transport waits before it checks whether it can close a replaced channel.
RETIRE_S: Final = 2.0
_HANDSHAKE_FAILURE: Final = re.compile(r"(?i)\b(ssl|tls|tsi)[ _]|verification|peer name|empty address list")


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchedTls(Tls):
    """TLS settings for a proxy, whose event loop must not block on file reads. Pass paths, not bytes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TunneledTls(Tls):
    """TLS settings for a server's outgoing RPCs, which use a tunnel because grpcio is too permissive.

    Attributes:
        observer: receives the tunnel's reloads and flawed files.
    """

    observer: Observer | None = None


class Routes:
    """The routes of one transport. Safe for concurrent use by threads.

    Attributes:
        check_at: the time on the monotonic clock after which the transport must call `take_outdated`.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._tls = settings.tls or Tls()
        self._files = (self._tls.ca, self._tls.cert, self._tls.key)
        self._watched = None
        if isinstance(self._tls, WatchedTls):
            self._watched = WatchedFiles([Path(str(file)) for file in self._files if file], READ_BYTES_MAX)
        self._stamps = self._read_stamps()
        self._loaded: Tls | None = None
        """The most recent usable contents of the TLS files."""
        self._lock = forks.new_lock()
        self._is_closed = False
        self._direct: set[Endpoint] = set()
        """The endpoints for which a channel was opened with grpcio's own TLS instead of a tunnel."""
        self._tunnels: dict[Endpoint, Tunnel] = {}
        self._outdated: set[Endpoint] = set()
        self._examine_at: dict[Endpoint, float] = {}
        self._reasons: dict[Endpoint, str] = {}
        self.check_at = 0.0

    def find(self, endpoint: Endpoint) -> Route:
        """Return the route for a new channel. Blocks. Raises the same errors as `Settings.connection`."""
        if isinstance(self._tls, TunneledTls) and endpoint.is_secure(self._tls):
            if endpoint not in self._tunnels and not self.open_tunnel(endpoint):
                raise OSError(self._reasons.get(endpoint, "the client is closed"))
        elif endpoint not in self._tunnels:
            try:
                options, credentials = self._settings_for(endpoint).connection(endpoint)
            except NotSent as error:
                may_help = endpoint.is_unix or isinstance(error.__cause__, ssl.SSLError)
                if not may_help or not self.open_tunnel(endpoint):
                    raise
            else:
                if credentials is None:  # with TLS, the target is also the name that is verified
                    return replace(endpoint, host=dialed_host(endpoint.host)).target, options, None
                with self._lock:
                    self._direct.add(endpoint)
                return endpoint.target, options, credentials
        options = replace(self._settings, proxy_from_env=False).channel_options(endpoint)
        if not endpoint.is_unix:
            options.append(("grpc.default_authority", endpoint.target))
        return self._tunnels[endpoint].target, options, None

    def _settings_for(self, endpoint: Endpoint) -> Settings:
        if not endpoint.is_secure(self._settings.tls):
            return self._settings
        with self._lock:
            self._loaded = self._loaded or self._load()
            return replace(self._settings, tls=self._loaded)

    def _read_stamps(self) -> tuple[object, ...]:
        """Return values that change whenever the TLS files change. A tunnel reloads its files by itself."""
        if self._watched is not None:
            return self._watched.read()
        has_none = isinstance(self._tls, TunneledTls) or self._settings.tls is None
        return () if has_none else file_stamps(self._files)

    def _load(self) -> Tls:
        if self._watched is None:
            return self._tls.load()
        names = [name for name, file in zip(("ca", "cert", "key"), self._files, strict=True) if file]
        contents: dict[str, Any] = dict(zip(names, self._watched.read(), strict=True))
        return replace(self._tls, **contents).load()

    def take_outdated(self) -> set[Endpoint]:
        """Return the endpoints that need a new channel. Each is returned once."""
        with self._lock:
            self.check_at = time.monotonic() + CHECK_INTERVAL_S if self._stamps else math.inf
            stamps = self._read_stamps()
            if stamps != self._stamps:
                # Loading fails if the certificate has been replaced but the key has not, or vice versa.
                with contextlib.suppress(OSError):
                    loaded = self._load()
                    if loaded != self._loaded:
                        self._outdated |= self._direct - self._tunnels.keys()
                    self._loaded = loaded
                    self._stamps = stamps
            outdated, self._outdated = self._outdated, set()
            return outdated

    def mark_outdated(self, endpoint: Endpoint) -> None:
        """Mark an endpoint's channel to be retired at the next RPC."""
        with self._lock:
            self._outdated.add(endpoint)
            self.check_at = 0.0

    def note_failure(self, endpoint: Endpoint, error: grpc.RpcError) -> bool:
        """Record a failed RPC, and return whether `open_tunnel` should be tried."""
        if endpoint not in self._direct or endpoint in self._tunnels:
            return False
        failure = error_from_rpc(error)
        with self._lock:
            if failure.code is grpc.StatusCode.UNAVAILABLE:
                self.check_at = 0.0
            if not isinstance(failure, NotSent) or not _HANDSHAKE_FAILURE.search(failure.text):
                self._reasons.pop(endpoint, None)
                return False
            if time.monotonic() < self._examine_at.get(endpoint, 0.0):
                return False
            self._examine_at[endpoint] = time.monotonic() + CHECK_INTERVAL_S + self._settings.dial_timeout
            return True

    def open_tunnel(self, endpoint: Endpoint) -> bool:
        """Try a handshake under etcd's TLS rules. Return whether the endpoint now has a tunnel. Blocks."""
        tls = self._tls
        ca, cert, key = (None if file == b"" else file for file in self._files)
        if ca is None and not any(map(os.environ.get, ("SSL_CERT_FILE", "SSL_CERT_DIR"))):
            ca = os.environ.get("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH") or None  # trust the same roots as grpcio
        observer = tls.observer if isinstance(tls, TunneledTls) else None
        setup = Setup(is_server=False, cert=cert, key=key, ca=ca, verifies=tls.verify, protocols=["h2"])
        address = endpoint.path if endpoint.is_unix else (endpoint.host, endpoint.port)
        name = tls.server_name or endpoint.host or "localhost"
        try:
            tunnel = Tunnel(
                setup,
                address,
                name,
                self._settings.dial_timeout,
                observer,
                is_lazy=isinstance(tls, TunneledTls),
                proxy=proxy_for(self._settings, endpoint),
            )
        except OSError as error:
            self._reasons[endpoint] = str(error)
            return False
        finally:
            self._examine_at[endpoint] = time.monotonic() + CHECK_INTERVAL_S
        with self._lock:
            if self._is_closed or self._tunnels.setdefault(endpoint, tunnel) is not tunnel:
                tunnel.close()
            elif endpoint in self._direct:
                self._outdated.add(endpoint)
                self.check_at = 0.0
            return not self._is_closed

    def explain(self, endpoint: Endpoint, error: grpc.RpcError) -> grpc.RpcError:
        """Return an RPC's error, extended with the cause of the connection failure if that is known."""
        tunnel = self._tunnels.get(endpoint)
        reason = self._reasons.get(endpoint) if tunnel is None else tunnel.failure
        if not reason or not isinstance(error_from_rpc(error), NotSent):
            return error
        text = f"failed to connect to all addresses; last error: {endpoint.target}: {reason}"
        return grpc.aio.AioRpcError(
            grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), text
        )

    def close(self) -> None:
        """Close the tunnels."""
        with self._lock:
            self._is_closed = True
            tunnels, self._tunnels = self._tunnels, {}
        for tunnel in tunnels.values():
            tunnel.close()
