"""`etcdpy gateway start`: forwards client TCP connections to the members of a cluster.

Flags, messages and exit codes match `etcd gateway`. The forwarding itself is in `tcp_forwarding`.
"""

import asyncio
import errno
import os
import random
import socket
import sys
from collections.abc import Sequence
from typing import Final, NoReturn

from etcdpy.commands.commandline.parser import Command, Flag, define_command
from etcdpy.commands.proxy import command, endpoints
from etcdpy.commands.proxy.tcp_forwarding import Forwarder, Target
from etcdpy.config import process
from etcdpy.config.logs.logger import Logger, open_logger
from etcdpy.foundation.redaction import hide_in_arguments, hide_in_setting
from etcdpy.foundation.systems import limits
from etcdpy.foundation.systems.sockets import error_reason
from etcdpy.net.http1.listening import is_own_address, is_wildcard
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.options import Options, Seconds
from etcdpy.server.process.exception_handler import ExceptionHandler
from etcdpy.state.cluster.urls import split_host_port
lazy from etcdpy.net.srv_records import SrvResolver

# The retry delay used when `--retry-delay` is 0, as in etcd.
RETRY_DELAY_DEFAULT_S: Final = 300.0
PORT_MAX: Final = 65535


def main(arguments: Sequence[str]) -> int:
    """Run `etcdpy gateway` with the remaining command-line arguments and return the exit code."""
    return command.run(GATEWAY, arguments)


def start(arguments: Sequence[str], options: Options) -> None:
    """Run the gateway until a signal ends the process. Raises CommandError."""
    log = open_logger(is_queued=True)
    log.info("Running: ", args=hide_in_arguments(sys.argv))
    process.run(_serve(options, log))


async def _serve(options: Options, log: Logger) -> NoReturn:
    asyncio.get_running_loop().set_exception_handler(ExceptionHandler(log))
    received = process.stop_signal()
    starting = asyncio.ensure_future(open_gateway(options, log))
    await asyncio.wait((received, starting), return_when=asyncio.FIRST_COMPLETED)
    if starting.done():
        starting.result()
        limits.raise_descriptor_limit()
        process.notify_init(log)
    # Exit without closing the event loop, which could block on clients that have stopped reading.
    os._exit(process.end_by(await received))


async def open_gateway(options: Options, log: Logger, resolver: SrvResolver | None = None) -> asyncio.Server:
    """Start forwarding connections. Raises CommandError with etcd's error texts."""
    found = await endpoints.find_endpoints(options, options.text("trusted-ca-file"), log, resolver)
    targets = [_parse_endpoint(endpoint) for endpoint in found]
    if not targets:
        raise CommandError("no endpoints found")
    address = options.text("listen-addr")
    host, port = await _check_listen_address(address, targets)
    delay = options.seconds("retry-delay")
    forwarder = Forwarder(targets, delay if delay > 0 else RETRY_DELAY_DEFAULT_S, log, random.Random())
    try:
        listener = await forwarder.listen(host, port)
    except OSError as error:
        reason = error_reason(error if error.errno else OSError(errno.EADDRNOTAVAIL, "")).lower()
        raise CommandError(f"listen tcp {address}: bind: {reason}") from error
    port = listener.sockets[0].getsockname()[1]
    log.info(
        "ready to proxy client requests", address=str(Target(host, port)), endpoints=[*map(str, targets)]
    )
    return listener


def _parse_endpoint(endpoint: endpoints.Endpoint) -> Target:
    """Parse an endpoint, given as `host:port` or as a URL, into a `Target`. Raises CommandError."""
    address = endpoint.url.partition("://")[2].partition("/")[0] or endpoint.url
    address = address.rpartition("@")[2]
    try:
        return Target(*_parse_address(address), endpoint.priority, endpoint.weight)
    except ValueError:
        shown = hide_in_setting(endpoint.url) if "@" in endpoint.url else address
        raise CommandError(f'error parsing endpoint "{shown}"') from None


def _parse_address(address: str) -> tuple[str, int]:
    """Return the host and port of an address. Raises ValueError."""
    host, port = split_host_port(address)
    if not (port.isascii() and port.isdigit()) or int(port) > PORT_MAX:
        raise ValueError(port)
    return host, int(port)


async def _check_listen_address(address: str, targets: Sequence[Target]) -> tuple[str, int]:
    """Validate the listen address and return its IP address and port. Raises CommandError."""
    try:
        host, port = _parse_address(address)
    except ValueError:
        raise CommandError(f"failed to validate listen address: {address}") from None
    own = (await _resolve(host, "listen"))[0]
    for target in targets:
        for found in await _resolve(target.host, "endpoint"):
            if target.port == port and _is_reached_by(own, found):
                raise CommandError(
                    f"SRV or endpoint ({target}->{Target(found, port)}) "
                    f"should not resolve to the gateway listen addr ({address})"
                )
    return own, port


def _is_reached_by(listening: str, address: str) -> bool:
    """Return whether connections to `address` would reach a listener bound to `listening`.

    Such an endpoint would make the gateway connect to itself in an endless loop (CVE-2020-15114).
    """
    return address == listening or (is_wildcard(listening) and is_own_address(address))


async def _resolve(host: str, purpose: str) -> list[str]:
    """Return a host's IP addresses, IPv4 first. Raises CommandError, with `purpose` in the message."""
    try:
        if not host:
            raise OSError("no host")
        found = await asyncio.get_running_loop().getaddrinfo(host, None, proto=socket.IPPROTO_TCP)
    except (OSError, UnicodeError) as error:
        raise CommandError(f"failed to resolve {purpose} host: {host}") from error
    found.sort(key=lambda address_info: address_info[0] != socket.AF_INET)
    return [str(address_info[4][0]) for address_info in found]


START: Final = define_command(
    f"{command.PROGRAM} gateway start",
    "start the gateway",
    start,
    (
        Flag("listen-addr", "127.0.0.1:23790", "address to listen on for clients"),
        *endpoints.FLAGS,
        Flag("retry-delay", Seconds(60), "time until a failed endpoint is tried again"),
        Flag("trusted-ca-file", "", "CA file to verify the endpoints found with --discovery-srv"),
    ),
)
GATEWAY: Final = Command(
    "gateway", "forward TCP connections to the members", parents=(command.PROGRAM,), commands=(START,)
)
