"""The client of `etcdpyctl` commands, configured by the global flags and `ETCDCTL_*` variables.

A variable has the same effect as the corresponding flag; setting both is an error, unless the variable is
from a context. As in etcdctl, commands validate their arguments before they open the client, so that a
connection failure does not hide an invalid argument.
"""

import os
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, redirect_stdout
from dataclasses import replace
from typing import Any, Final
lazy import getpass

lazy from google.protobuf.message import Message

from etcdpy.client.etcdctl_settings import (
    KEEPALIVE_TIME_S_MIN,
    VARIABLE_PREFIX,
    TlsOptions,
    split_user,
    variable_name,
    variable_value,
)
from etcdpy.commands.commandline.parser import value_text
from etcdpy.commands.ctl import flags
from etcdpy.commands.ctl.connection_log import note_failure
from etcdpy.commands.ctl.log_lines import log_line
from etcdpy.commands.ctl.printer import Printer, write
from etcdpy.commands.ctl.standard_input import read_line
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.redaction import hide_in_setting, looks_secret
from etcdpy.foundation.systems.terminal import is_input_terminal
from etcdpy.foundation.text_input import check_variable_names
from etcdpy.operations.invocation.errors import (
    EXIT_BAD_ARGUMENTS,
    EXIT_BAD_CONNECTION,
    EXIT_ERROR,
    EXIT_INTERRUPTED,
    CommandError,
)
from etcdpy.operations.invocation.options import Options, Value
lazy from etcdpy.client.errors import (
    Code,
    DeadlineExceeded,
    EtcdError,
    FailedPrecondition,
    NotSent,
    Unavailable,
)
lazy from etcdpy.client.rpcs import ServerStreamRpc, UnaryRpc
lazy from etcdpy.client.settings import BadEndpoint, Endpoint, Settings, Tls, needs_tls
lazy from etcdpy.client.sync_async import iterate_sync, run_sync
lazy from etcdpy.client.transport.caller import Caller
lazy from etcdpy.client.transport.srv import find_urls
lazy from etcdpy.client.transport.sync_transport import SyncTransport
lazy from etcdpy.commands.ctl.ineffective import find_ineffective
lazy from etcdpy.commands.ctl.silent_endpoints import find_reachable
lazy from etcdpy.net.web_proxy import BadProxy
lazy from etcdpy.operations.doctor.causes import Failure, FailureCause

SECRET_FLAGS: Final = ("password", "auth-jwt-token")
# Default message size limits of etcd's Go client, used if the corresponding flag is 0.
REQUEST_BYTES_MAX: Final = 2 << 20
RESPONSE_BYTES_MAX: Final = 2**31 - 1
# Matches the Python gRPC library's error for a message that exceeds the size limit.
TOO_LARGE: Final = re.compile(r"CLIENT: (Sent|Received) message larger than max \((\d+ vs\. \d+)\)")
# Go's names for gRPC status codes, where they are not simply the Python name in CamelCase.
GO_CODES: Final = {"CANCELLED": "Canceled", "OK": "OK"}


class CommandClient:
    """A connection to the cluster with the settings of the command line.

    Unless stated otherwise, methods raise CommandError with the text and the exit code of etcdctl.

    Attributes:
        caller: calls RPCs, with authentication, retries and failover between endpoints.
        printer: prints results in the format of `--write-out`.
    """

    def __init__(self, options: Options, settings: Settings, printer: Printer) -> None:
        self.options = options
        self.settings = settings
        self.printer = printer
        self.transport: SyncTransport = SyncTransport(settings)
        self.caller: Caller = Caller(settings, self.transport)
        self.caller.on_failure = self._note_failure
        self._has_failed = False

    def _note_failure(self, endpoint: Endpoint) -> None:
        note_failure(self.settings, endpoint)
        others = [text for text in self.caller.endpoints if text != endpoint.text]
        if len(others) > 1 and not (self._has_failed or self.settings.proxy_from_env):
            self._has_failed = True
            if reachable := find_reachable(others, self.settings.dial_timeout):
                self.caller.set_endpoints(dict.fromkeys([reachable, *others, endpoint.text]))

    def authenticate(self) -> None:
        """Fetch an auth token if a user is set. On failure, exit with EXIT_BAD_CONNECTION like etcdctl."""
        dials = min(len(self.settings.endpoints), 2)  # the first endpoint may be silent
        with command_errors(EXIT_BAD_CONNECTION):
            run_sync(self.caller.token(self.caller.deadline(dials * self.settings.dial_timeout)))

    @property
    def command_timeout(self) -> float:
        """Timeout in seconds for RPCs that are expected to be short."""
        return self.options.seconds("command-timeout")

    @property
    def chosen_timeout(self) -> float | None:
        """Timeout in seconds for long RPCs; None unless `--command-timeout` or its variable is set."""
        is_set = "command-timeout" in self.options.given or os.environ.get(variable_name("command-timeout"))
        return self.command_timeout if is_set else None

    def call[Request: Message, Response: Message](
        self,
        rpc: UnaryRpc[Request, Response],
        request: Request,
        *,
        timeout: float | None = None,
        no_timeout: bool = False,
        endpoint: str | None = None,
        code: int = EXIT_ERROR,
    ) -> Response:
        """Call a unary RPC and return its response.

        Args:
            timeout: seconds; the default is `--command-timeout`.
            no_timeout: wait for the response without a limit.
            endpoint: send the request to this endpoint only.
            code: exit code if the call fails.
        """
        with command_errors(code):
            return self.try_call(rpc, request, timeout=timeout, no_timeout=no_timeout, endpoint=endpoint)

    def try_call[Request: Message, Response: Message](
        self,
        rpc: UnaryRpc[Request, Response],
        request: Request,
        *,
        timeout: float | None = None,
        no_timeout: bool = False,
        endpoint: str | None = None,
    ) -> Response:
        """Call a unary RPC like `call`, but raise the client library's EtcdError."""
        if endpoint is not None:
            self._check_tls(endpoint)
        limit = None if no_timeout else (self.command_timeout if timeout is None else timeout)
        return run_sync(self.caller.call(rpc, request, timeout=limit, endpoint=endpoint))

    def receive[Request: Message, Response: Message](
        self, rpc: ServerStreamRpc[Request, Response], request: Request, timeout: float | None
    ) -> Iterator[Response]:
        """Call a server-streaming RPC and yield its responses. Raises the client library's EtcdError."""
        return iterate_sync(self.caller.receive(rpc, request, timeout=timeout))

    def for_endpoint(self, endpoint: str) -> CommandClient:
        """Return a new authenticated client that connects to this endpoint only."""
        with command_errors(EXIT_BAD_CONNECTION):
            self._check_tls(endpoint)
        settings = replace(self.settings, endpoints=(endpoint,))
        client = CommandClient(self.options, settings, self.printer)
        client.authenticate()
        return client

    def _check_tls(self, endpoint: str) -> None:
        """Raise an EtcdError if a login that TLS protects would go to a member's advertised plain URL."""
        settings = self.settings
        is_advertised_plain = endpoint.startswith("http://") and endpoint not in settings.endpoints
        if is_advertised_plain and (settings.password or settings.token) and needs_tls(settings):
            text = f"{endpoint} has no TLS; to log in there all the same, name it in --endpoints"
            raise FailedPrecondition(text, Code.FAILED_PRECONDITION)

    def close(self) -> None:
        self.caller.is_closed = True
        self.transport.close()


def open_client(options: Options, *, authenticate: bool = True) -> CommandClient:
    """Create a client from the global flags. Raises CommandError.

    Args:
        authenticate: fetch the auth token now. Not needed before `for_endpoint`, which fetches its own.
    """
    options = apply_environment(options)
    printer = Printer(options.text("write-out"), options.is_set("hex"))
    token = options.text("auth-jwt-token")
    user = None if token else read_credentials(options)
    client = create_client(options, read_endpoints(options), read_tls_options(options), user, printer, token)
    for warning in find_ineffective(options, client.settings):
        log_line("warn", warning)
    if authenticate:
        client.authenticate()
    return client


def open_quiet_client(options: Options, *, authenticate: bool = True) -> CommandClient:
    """Like `open_client`, but ask for the password on standard error. etcdctl uses standard output."""
    with redirect_stdout(sys.stderr):
        return open_client(options, authenticate=authenticate)


def create_client(
    options: Options,
    endpoints: tuple[str, ...],
    tls: TlsOptions,
    user: tuple[str, str] | None,
    printer: Printer,
    token: str = "",
) -> CommandClient:
    """Create a client without authenticating it yet. Timeouts and limits come from the global flags.

    Raises CommandError.
    """
    printer.check_format()
    sent = options.number("max-request-bytes")
    received = options.number("max-recv-bytes")
    if 0 < received < sent:
        text = f"gRPC message recv limit ({received} bytes) must be greater than send limit ({sent} bytes)"
        raise CommandError(text, EXIT_BAD_CONNECTION)
    try:
        settings = Settings(
            endpoints=endpoints,
            user=user[0] if user else None,
            password=user[1] if user else None,
            token=token or None,
            tls=load_tls(tls),
            timeout=options.seconds("command-timeout"),
            dial_timeout=options.seconds("dial-timeout"),
            keepalive_time=max(options.seconds("keepalive-time"), KEEPALIVE_TIME_S_MIN),
            keepalive_timeout=options.seconds("keepalive-timeout"),
            max_request_bytes=sent if sent > 0 else REQUEST_BYTES_MAX,
            max_message_bytes=received if received > 0 else RESPONSE_BYTES_MAX,
            proxy_from_env=options.is_set("proxy-from-env"),
        )
    except (BadEndpoint, BadProxy) as error:
        raise CommandError(str(error), EXIT_BAD_CONNECTION) from error
    return CommandClient(options, settings, printer)


def apply_environment(options: Options) -> Options:
    """Return the options merged with the values of the `ETCDCTL_*` environment variables.

    Raises CommandError if a flag and its variable are both set, or if a connection setting is invalid.
    """
    try:
        merged = Options(_read_variables(options), options.given, options.argv)
    except ValueError as error:
        raise CommandError(str(error), EXIT_BAD_ARGUMENTS) from None
    if merged.is_set("debug"):
        _log_flags(merged.values)
    return merged


def _read_variables(options: Options) -> dict[str, Value]:
    check_variable_names(os.environ, VARIABLE_PREFIX)
    flag_of_variable = {variable_name(flag.name): flag for flag in flags.GLOBAL}
    values: dict[str, Value] = dict(options.values)
    overridden = _overridden_flags(options)
    for variable, text in sorted(os.environ.items()):
        flag = flag_of_variable.get(variable)
        if flag is None:
            if variable.startswith(VARIABLE_PREFIX) and variable not in flags.OTHER_VARIABLES:
                shown = hide_in_setting(text, is_secret=looks_secret(variable))
                log_line(
                    "warn", "unrecognized environment variable", environment_variable=f"{variable}={shown}"
                )
        elif flag.name in overridden:
            continue
        elif flag is flags.CONTEXT:
            raise ValueError(f"there is no current context; unset {variable}, and pass --context")
        elif flag.name in options.given:
            reason = "conflicting environment variable is shadowed by corresponding command-line flag "
            advice = "(either unset environment variable or disable flag))"
            log_line("fatal", reason + advice, environment_variable=variable)
            raise CommandError("", EXIT_ERROR)
        elif text := variable_value(flag.name, text):
            try:
                values[flag.name] = flag.parse(text)
            except ValueError as error:
                # etcdctl ignores an invalid variable, and its default can be another cluster or no TLS. So
                # refuse it.
                if flag.name not in flags.OUTPUT_NAMES:
                    raise ValueError(f"{variable}: {error}") from None
                log_line("warn", "ignored invalid value", environment_variable=variable, error=str(error))
    return values


def _overridden_flags(options: Options) -> set[str]:
    """Return the flags whose value in a context does not count, because the command line has its own."""
    if not options.text("context"):
        return set()
    names = set(options.given)
    if "endpoints" in names:
        names.add("discovery-srv")
    if "user" in names:
        names |= {"password", "auth-jwt-token"}
    return names


def _log_flags(values: Mapping[str, Value]) -> None:
    """Write the values of the global flags to standard error, without passwords."""
    for name in sorted(flag.name for flag in flags.GLOBAL if flag is not flags.CONTEXT):
        value = values[name]
        text = f"[{','.join(map(hide_in_setting, value))}]" if isinstance(value, tuple) else value_text(value)
        is_secret = name in SECRET_FLAGS or (name == "user" and ":" in text)
        sys.stderr.write(f"{variable_name(name)}={hide_in_setting(text, is_secret=is_secret)}\n")


def read_endpoints(options: Options) -> tuple[str, ...]:
    """Return the endpoints from the SRV records of `--discovery-srv`, or else those of `--endpoints`.

    Raises CommandError.
    """
    domain = options.text("discovery-srv")
    if not domain:
        return options.texts("endpoints")
    try:
        found = find_urls(
            domain, options.text("discovery-srv-name"), not options.is_set("insecure-discovery")
        )
    except Unavailable as error:
        raise CommandError(error.text, EXIT_ERROR) from error
    if not (found or "endpoints" in options.given or os.environ.get(variable_name("endpoints"), "").strip()):
        # etcdctl would go on with the default endpoint, which can be another cluster.
        raise CommandError(f"{domain} has no SRV record for TLS, which --insecure-discovery=false demands")
    return found or options.texts("endpoints")


def load_tls(options: TlsOptions) -> Tls | None:
    """Load the certificate files. Return the TLS settings, or None for plain TCP. Raises CommandError."""
    try:
        return options.load()
    except (OSError, ValueError) as error:
        step = f"\n{Failure(FailureCause.BAD_TLS_FILE).remedy}" if sys.stderr.isatty() else ""
        raise CommandError(f"{error}{step}", EXIT_BAD_ARGUMENTS) from error


def read_tls_options(options: Options) -> TlsOptions:
    """Return the TLS options of the global flags. Raises CommandError."""
    for name in ("cert", "key", "cacert"):
        if name in options.given and not options.text(name):
            raise CommandError(f"empty string is passed to --{name} option", EXIT_BAD_ARGUMENTS)
    return TlsOptions.from_flags(options.text, options.is_set)


def read_credentials(
    options: Options, user: str = "user", password: str = "password"
) -> tuple[str, str] | None:
    """Return the user name and password from the flags named `user` and `password`.

    Return None if no user is given. Prompt for the password if the command line does not contain it.
    """
    name = options.text(user)
    if not name:
        if options.text(password):
            log_line("warn", f"--{password} has no effect without --{user}")
        return None
    name, given = split_user(name, options.text(password))
    if given is None and options.values.get("from-snapshot") == "-":
        text = "--from-snapshot=- cannot ask for a password; set ETCDCTL_PASSWORD"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    if given is None and "identity" in options.given and "-" in options.texts("identity"):
        raise CommandError("--identity=- cannot ask for a password; set ETCDCTL_PASSWORD", EXIT_BAD_ARGUMENTS)
    return name, read_password("Password: ") if given is None else given


def read_password(prompt: str) -> str:
    """Read a line from standard input, without echo if that is a terminal. Raises CommandError."""
    write(prompt)
    if is_input_terminal():
        try:
            password = getpass.getpass("", stream=sys.stderr)
        except UnicodeDecodeError:  # its message would quote the password
            raise CommandError("the password must be UTF-8; set the terminal to that encoding") from None
        except EOFError:
            raise CommandError("failed to ask password: no line of text was entered") from None
        except KeyboardInterrupt:  # on Windows, `getpass` reads Ctrl-C as a character
            raise CommandError("interrupted", EXIT_INTERRUPTED) from None
    else:
        password = read_line().removesuffix("\n").removesuffix("\r")
        write("\n")
    return password


@contextmanager
def command_errors(code: int = EXIT_ERROR, template: str = "{}") -> Iterator[None]:
    """Convert an EtcdError to a CommandError. The Go client's error text is substituted into `template`."""
    try:
        yield
    except EtcdError as error:
        raise CommandError(template.format(go_error_text(error)), code) from error


def go_error_text(error: EtcdError) -> str:
    """Format an error as etcd's Go client does, escaping control characters in the server's text."""
    if error.text.startswith("etcdserver: "):
        return printable(error.text)
    if isinstance(error, DeadlineExceeded | NotSent):
        return "context deadline exceeded"
    name: Any = error.code.name
    code = GO_CODES.get(name) or "".join(part.capitalize() for part in name.split("_"))
    text = error.text
    if match := TOO_LARGE.search(text):
        verb = "trying to send" if match[1] == "Sent" else "grpc: received"
        text = f"{verb} message larger than max ({match[2]})"
    return f"rpc error: code = {code} desc = {printable(text)}"
