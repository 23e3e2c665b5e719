"""`etcdpy grpc-proxy start`: serves the whole gRPC API in front of a cluster."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Final
lazy import signal

from etcdpy.api.rpc.port.listeners import port_limits
from etcdpy.client.settings import BadEndpoint, Settings, Tls
from etcdpy.client.transport.routes import TunneledTls, WatchedTls
from etcdpy.commands.commandline.parser import Command, Flag, define_command
from etcdpy.commands.proxy import command, endpoints
from etcdpy.commands.proxy.grpc.cluster import NEVER_S
from etcdpy.commands.proxy.grpc.members import ProxyRegistration
from etcdpy.commands.proxy.grpc.namespace import Namespace
from etcdpy.commands.proxy.grpc.server import Proxy, ProxySettings
from etcdpy.config import process, validation
from etcdpy.config.harms import judge_start
from etcdpy.config.ineffective import find_ineffective
from etcdpy.config.logs.logger import Logger, error_text, open_logger
from etcdpy.config.settings import Config
from etcdpy.config.value_types import BadValue, ConfigError, parse_origins
from etcdpy.foundation.systems import limits
from etcdpy.net.http1.client import HttpClient
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.contexts import ReloadingContext
from etcdpy.net.tls.files import read_certificates
from etcdpy.net.tls.identity import common_name
from etcdpy.net.tls.settings import Setup, path_or_none
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.options import Options, Seconds
from etcdpy.server.process.exception_handler import ExceptionHandler
from etcdpy.state.cluster.urls import BadUrl, Url, valid_urls

LISTEN_ADDRESS: Final = "127.0.0.1:23790"
INT32_MAX: Final = 2**31 - 1
UINT32_MAX: Final = 2**32 - 1

FLAGS: Final = (
    *endpoints.FLAGS,
    Flag(
        "endpoints-auto-sync-interval",
        Seconds(0),
        "interval for refreshing the endpoints from the cluster",
    ),
    Flag("listen-addr", LISTEN_ADDRESS, "address to listen on"),
    Flag("metrics-addr", "", "URL of an additional listener for health and metrics only"),
    Flag("advertise-client-url", LISTEN_ADDRESS, "address of the proxy in the member list"),
    Flag(
        "resolver-prefix",
        "",
        "key prefix for the addresses of all proxies in the member list",
    ),
    Flag("resolver-ttl", 0, "TTL in seconds of the proxy's registered address"),
    Flag("namespace", "", "prefix added to all client keys"),
    Flag("max-send-bytes", 1536 * 1024, "largest request that is sent to the cluster"),
    Flag("max-recv-bytes", INT32_MAX, "largest response or watch event that is accepted from the cluster"),
    Flag(
        "dial-keepalive-time",
        Seconds(0),
        "interval between pings to the cluster (0: only for watches, every 10s)",
    ),
    Flag("dial-keepalive-timeout", Seconds(20), "time to wait for the cluster to answer a ping"),
    Flag("permit-without-stream", False, "ping the cluster even when no RPC is active"),
    Flag("grpc-keepalive-min-time", Seconds(5), "minimum allowed interval between client pings"),
    Flag("grpc-keepalive-interval", Seconds(7200), "interval between pings to a client (0 disables them)"),
    Flag("grpc-keepalive-timeout", Seconds(20), "time to wait for a client to answer a ping"),
    Flag(
        "max-concurrent-streams",
        UINT32_MAX,
        "maximum number of concurrent streams per connection",
        unsigned=True,
    ),
    Flag("cert", "", "client certificate for the cluster"),
    Flag("key", "", "key of the client certificate"),
    Flag("cacert", "", "CA file for verifying member certificates"),
    Flag("insecure-skip-tls-verify", False, "accept any certificate of a member (for tests only)"),
    Flag("cert-file", "", "certificate of the proxy"),
    Flag("key-file", "", "key of the proxy's certificate"),
    Flag("trusted-ca-file", "", "CA file for verifying clients; makes client certificates mandatory"),
    Flag("client-crl-file", "", "revocation list for client certificates"),
    Flag("strict-certificates", False, "verify member certificates as etcd does, in a slower tunnel"),
    Flag("listen-cipher-suites", (), "TLS cipher suites for clients"),
    Flag("tls-min-version", "TLS1.2", "lowest TLS version for clients: TLS1.2 or TLS1.3"),
    Flag("tls-max-version", "", "highest TLS version for clients: TLS1.2 or TLS1.3"),
    Flag("auto-tls", False, "serve clients with a generated self-signed certificate"),
    Flag("self-signed-cert-validity", 1, "validity of the generated certificate in years", unsigned=True),
    Flag("data-dir", "default.proxy", "directory of the generated certificate"),
    Flag("cors", "", "origins of other web pages that may use the proxy, separated by commas (* is all)"),
    Flag("enable-pprof", False, "serve profiles at /debug/pprof/"),
    Flag("debug", False, "log debug messages"),
    Flag(
        "experimental-serializable-ordering",
        False,
        "ensure that serializable reads never go back in revision",
    ),
    Flag("experimental-leasing-prefix", "", "not supported"),
    Flag("experimental-enable-grpc-logging", False, "log every RPC"),
)


def main(arguments: Sequence[str]) -> int:
    """Run `etcdpy grpc-proxy` with the remaining command-line arguments and return the exit code."""
    return command.run(GRPC_PROXY, arguments)


def start(arguments: Sequence[str], options: Options) -> None:
    """Run the proxy until a signal stops it. Raises CommandError."""
    log = open_logger(level="debug" if options.is_set("debug") else "info", is_queued=True)
    check(options)
    try:
        port = read_port(options)
    except (ConfigError, BadUrl) as error:
        raise CommandError(str(error)) from error
    for warning in find_ineffective(port):
        log.warn(warning.replace("--cipher-suites", "--listen-cipher-suites"))
    limits.raise_descriptor_limit()
    process.end_by(process.run(serve(options, port, log)))


def check(options: Options) -> None:
    """Raise CommandError for settings that contradict each other."""
    prefix = options.text("resolver-prefix")
    ttl = options.number("resolver-ttl")
    if prefix and ttl < 1:
        raise CommandError(f"invalid resolver-ttl {ttl}")
    if not prefix and ttl > 0:
        raise CommandError(f'invalid resolver-prefix "{prefix}"')
    if prefix and not options.text("advertise-client-url"):
        raise CommandError('invalid advertise-client-url ""')
    if options.is_set("auto-tls") and not options.number("self-signed-cert-validity"):
        raise CommandError("selfSignedCertValidity is invalid,it should be greater than 0")
    if options.text("experimental-leasing-prefix"):
        raise CommandError("--experimental-leasing-prefix is not supported")


def read_port(options: Options) -> Config:
    """Return the settings of the listeners. Raises ConfigError, BadUrl."""
    cert, key, ca = (options.text(name) for name in ("cert-file", "key-file", "trusted-ca-file"))
    scheme = "https" if cert or key or ca or options.is_set("auto-tls") else "http"
    address = options.text("listen-addr")
    if ":" not in address:
        raise CommandError(f"listen tcp: address {address}: missing port in address")
    metrics = options.text("metrics-addr")
    listen = Url.parse(f"{scheme}://{'0.0.0.0' if address.startswith(':') else ''}{address}")
    config = Config(
        data_dir=Path(options.text("data-dir")),
        listen_client_urls=(listen,),
        listen_metrics_urls=(Url.parse(metrics),) if metrics else (),
        cert_file=cert,
        key_file=key,
        trusted_ca_file=ca,
        client_crl_file=options.text("client-crl-file"),
        cipher_suites=options.texts("listen-cipher-suites"),
        tls_min_version=options.text("tls-min-version"),
        tls_max_version=options.text("tls-max-version"),
        auto_tls=options.is_set("auto-tls"),
        self_signed_cert_validity=options.number("self-signed-cert-validity"),
        grpc_keepalive_min_time_s=options.seconds("grpc-keepalive-min-time"),
        grpc_keepalive_interval_s=options.seconds("grpc-keepalive-interval"),
        grpc_keepalive_timeout_s=options.seconds("grpc-keepalive-timeout"),
        max_concurrent_streams=options.number("max-concurrent-streams"),
        max_request_bytes=options.number("max-send-bytes"),
        enable_pprof=options.is_set("enable-pprof"),
    )
    validation.check(config)
    judge_start(config, has_data=False, has_password=False)
    # These two settings decide which web pages may use the port.
    advertised = options.text("advertise-client-url")
    advertised = advertised if "://" in advertised else f"{scheme}://{advertised}"
    config.advertise_client_urls = tuple(valid_urls([advertised]))
    if origins := options.text("cors"):
        try:
            config.cors = parse_origins(origins)
        except BadValue as error:
            raise CommandError(f"invalid --cors: {error}") from error
        config.explicit |= {"cors"}
    return config


async def serve(options: Options, port: Config, log: Logger) -> signal.Signals:
    """Run the proxy and return the signal that stopped it. Raises CommandError."""
    asyncio.get_running_loop().set_exception_handler(ExceptionHandler(log))
    found = await endpoints.find_endpoints(options, options.text("cacert"), log)
    received = process.stop_signal()
    try:
        proxy = Proxy(read_settings(options, port, tuple(server.url for server in found)), log)
        await proxy.start()
    except (OSError, BadCertificate, BadEndpoint, ValueError) as error:
        raise CommandError(error_text(error)) from error
    log.info("started gRPC proxy", address=", ".join(proxy.urls))
    process.notify_init(log)
    which = await received
    log.info("received signal; shutting down", signal=process.SIGNAL_NAMES[which])
    await proxy.stop()
    return which


def read_settings(options: Options, port: Config, found: tuple[str, ...]) -> ProxySettings:
    """Build the proxy settings from flags. Raises OSError, BadCertificate, BadEndpoint, ValueError."""
    ca, cert, key = (path_or_none(options.text(name)) for name in ("cacert", "cert", "key"))
    verify = not options.is_set("insecure-skip-tls-verify")
    tls: Tls | None = (
        WatchedTls(ca=ca, cert=cert, key=key, verify=verify) if ca or cert or key or not verify else None
    )
    is_strict = options.is_set("strict-certificates")
    if is_strict and (tls is not None or any(url.startswith(("https:", "unixs:")) for url in found)):
        tls = TunneledTls(ca=ca, cert=cert, key=key, verify=verify)
    setup = Setup(is_server=False, cert=cert, key=key, ca=ca, verifies=verify)
    context = ReloadingContext(setup)
    if cert is not None:
        name = common_name(read_certificates(cert)[0].data)
        if name:  # with --client-cert-auth, every client would have the permissions of this user
            raise CommandError(f"cert has non empty Common Name ({name}): {cert}")
    namespace = options.text("namespace").encode("utf-8", "surrogateescape")
    prefix = options.text("resolver-prefix").encode("utf-8", "surrogateescape")
    advertised = options.text("advertise-client-url")
    registration = ProxyRegistration(
        advertised, namespace + prefix if prefix else b"", options.number("resolver-ttl")
    )
    return ProxySettings(
        port=port,
        cluster=Settings(
            endpoints=found,
            tls=tls,
            keepalive_time=options.seconds("dial-keepalive-time") or NEVER_S,
            keepalive_timeout=options.seconds("dial-keepalive-timeout"),
            keepalive_without_calls=options.is_set("permit-without-stream"),
            # Forward slightly oversized requests, so that the member rejects them with etcd's own error.
            max_request_bytes=port_limits(port).receive_bytes_max,
            max_message_bytes=options.number("max-recv-bytes"),
        ),
        http=HttpClient(context),
        namespace=Namespace(namespace),
        registration=registration if advertised else None,
        sync_interval_s=options.seconds("endpoints-auto-sync-interval"),
        is_ordered=options.is_set("experimental-serializable-ordering"),
        logs_calls=options.is_set("experimental-enable-grpc-logging"),
    )


START: Final = define_command(f"{command.PROGRAM} grpc-proxy start", "start the grpc proxy", start, FLAGS)
GRPC_PROXY: Final = Command(
    "grpc-proxy", "serve the gRPC API in front of a cluster", parents=(command.PROGRAM,), commands=(START,)
)
