"""The `etcdpy` command: reads flags, environment and config file, runs the member, returns the exit code.

The exit codes match etcd's: 0 for help and version, 2 for an invalid command line, 1 for invalid settings.
`etcdpy.embed` runs the member; it is imported lazily to keep `--help` and `--version` fast. `etcdpy gateway`
and `etcdpy grpc-proxy` are implemented in `etcdpy.commands.proxy`.
"""

import gc
import os
import socket
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from etcdpy.commands import failed_start, quiet_log
from etcdpy.commands.commandline.programs import find_program
from etcdpy.commands.commandline.slips import server_advice
from etcdpy.config import help as config_help
from etcdpy.config import image_variables
from etcdpy.config import validation as config_rules
from etcdpy.config.harms import judge_start
from etcdpy.config.logs.line_queue import flush_all
from etcdpy.config.logs.logger import Level, Logger, open_logger
from etcdpy.config.logs.outputs import BadLogSetting
from etcdpy.config.sources import (
    CHECK_CONFIG,
    DeferredLog,
    HelpRequested,
    ShadowedVariable,
    UsageError,
    VersionRequested,
    hide_secrets,
    load,
    parse_arguments,
)
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.libraries import PROTOBUF, load_sparingly
from etcdpy.foundation.standard_streams import require_utf8
from etcdpy.foundation.systems.signals import hangups_ignored
from etcdpy.foundation.text_input import find_wrapping
lazy from etcdpy import embed
lazy from etcdpy.commands import greeting
lazy from etcdpy.commands.config_check import report
lazy from etcdpy.commands.proxy import gateway, grpc_proxy
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.memory import save_address_space
lazy from etcdpy.server.process.exception_handler import capture_python_logs
lazy from etcdpy.server.startup.bootstrap import has_data, has_restored_log

EXIT_OK = 0
EXIT_BAD_SETTINGS = 1
EXIT_USAGE = 2
SUBCOMMANDS = ("gateway", "grpc-proxy")


def main(argv: Sequence[str] | None = None, *, check: Callable[[Config], None] | None = None) -> int:
    """Run the command with `argv` (without the program name) and return its exit code.

    Args:
        check: a further check of the member's settings, which raises ConfigError.
    """
    if argv is None:
        require_utf8()
        # OpenTelemetry's messages need eager imports, and an import on the event loop would stall a member.
        sys.set_lazy_imports("normal")
    return run_command(sys.argv[1:] if argv is None else argv, check=check, prepare=_prepare_process)


def run_command(
    arguments: Sequence[str],
    *,
    check: Callable[[Config], None] | None = None,
    prepare: Callable[[Logger], None] = lambda _: None,
) -> int:
    """Run the command like `main`, but leave it to `prepare` to change the process for a member."""
    try:
        return _dispatch(list(arguments), check, prepare)
    finally:
        flush_all()


def _prepare_process(log: Logger) -> None:
    gc.disable()  # GC slows imports by 10 % and frees little; `embed.run` re-enables it
    load_sparingly("encodings.idna", "subprocess", "tempfile", *PROTOBUF)
    capture_python_logs(log)


def _dispatch(
    arguments: list[str], check: Callable[[Config], None] | None, prepare: Callable[[Logger], None]
) -> int:
    if arguments and arguments[0] in SUBCOMMANDS:
        return run_proxy(arguments[0], arguments[1:])
    if elsewhere := find_program(arguments):
        return exit_with_message(elsewhere, EXIT_BAD_SETTINGS)
    advice = server_advice(arguments)
    if advice and os.isatty(2):
        return exit_with_message(advice, EXIT_BAD_SETTINGS)
    with ignoring_hangups():
        code = run_member(arguments, check, prepare)
    return exit_with_message(advice, code) if advice else code


@contextmanager
def ignoring_hangups() -> Iterator[None]:
    """Ignore SIGHUP while the server is imported, which can take seconds. `embed.run` then handles it."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    with hangups_ignored():
        yield


def run_member(
    arguments: list[str], check: Callable[[Config], None] | None, prepare: Callable[[Logger], None]
) -> int:
    messages: list[DeferredLog] = []
    is_check = False
    is_quiet = quiet_log.is_wanted(arguments)  # loading removes some variables
    try:
        is_check = parse_arguments(arguments).get(CHECK_CONFIG, False)
        config, root_password = load_settings(arguments, messages)
        if check is not None:
            check(config)
        if is_check:
            return check_config(config, messages, root_password)
        log = open_log(config, is_quiet=is_quiet)
    except UsageError as error:
        lines = (str(error), error.hint, config_help.USAGE)
        if os.isatty(2):  # a person looks at the last lines
            lines = (config_help.USAGE, str(error), error.hint or "`etcdpy --help` lists the flags.")
        return exit_with_message("\n".join(filter(None, lines)), EXIT_USAGE)
    except HelpRequested:
        sys.stdout.write(config_help.help_text() + "\n")
        return exit_with_message(config_help.USAGE, EXIT_OK)
    except VersionRequested:
        sys.stdout.write(config_help.version_text() + "\n")
        return EXIT_OK
    except ConfigError as error:
        if is_check:
            return check_config(error, messages)
        return reject_settings(open_logger(), arguments, messages, error)
    prepare(log)
    try:
        config_rules.check(config)
        judge_early(config, root_password)
    except ConfigError as error:
        return reject_settings(log, arguments, messages, error)
    log_start(log, arguments, messages)
    for message, fields in config_rules.find_warnings(config):
        write = log.info if config_rules.is_harmless(message, config) else log.warn
        write(message, **fields)
    silence_grpc()
    on_ready = greeting.greet if greeting.is_wanted(config) else None
    return embed.run(config, log, root_password, on_ready, partial(failed_start.explain_failure, config))


def judge_early(config: Config, root_password: str) -> None:
    """Refuse a harmful start before the data directory is created. `embed.start` judges it again."""
    with suppress(OSError):  # the start reports a directory that it cannot read
        is_new = not (has_data(config) or has_restored_log(config))
        judge_start(config, has_data=not is_new, has_password=bool(root_password))


def load_settings(arguments: Sequence[str], messages: list[DeferredLog]) -> tuple[Config, str]:
    """Load the settings like `load`, with the `image_variables`. Return them and the root password."""
    auth_variables = image_variables.take_auth_variables(os.environ)
    config = load(arguments, os.environ, messages, default_host)
    config.allows_open = image_variables.allows_open(auth_variables)
    password, unmet = image_variables.read_root_password(auth_variables)
    config.unmet += unmet
    if image_variables.ALLOW_NONE not in auth_variables and not password:
        config.unmet += tuple(image_variables.misspelt_demands(os.environ))
    extra = find_wrapping(password)
    warnings = [image_variables.WRAPPED_PASSWORD.format(extra)] if extra else []
    if image_variables.wants_debug(os.environ):
        if not config.is_set("log-level"):
            config.log_level = "debug"
        elif config.log_level != "debug":
            warnings.append(f"{image_variables.DEBUG} has no effect, because the log level is set")
    messages.extend(DeferredLog("warn", warning, {}) for warning in warnings)
    return config, password


def run_proxy(name: str, arguments: Sequence[str]) -> int:
    """Run one of the `SUBCOMMANDS` and return its exit code."""
    if name == "gateway":
        return gateway.main(arguments)
    silence_grpc()
    return grpc_proxy.main(arguments)


def silence_grpc() -> None:
    """Turn off grpcio's own log, unless the user has configured it. Call this before importing `grpc`.

    grpcio's threads write directly to standard error. If a write blocks, a failed handshake is never retried.
    """
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")


def check_config(
    settings: Config | ConfigError, messages: Sequence[DeferredLog], root_password: str = ""
) -> int:
    """Run `--check-config` and return its exit code."""
    return EXIT_OK if report(settings, messages, root_password) else EXIT_BAD_SETTINGS


def exit_with_message(text: str, code: int) -> int:
    sys.stderr.write(text + "\n")
    return code


def open_log(config: Config, *, is_quiet: bool = False) -> Logger:
    save_address_space()  # must run before the first thread (the log writer) starts
    try:
        return quiet_log.open_quiet_log() if is_quiet else Logger.from_config(config)
    except BadLogSetting as error:
        raise ConfigError(str(error)) from error


def log_start(log: Logger, arguments: Sequence[str], messages: Sequence[DeferredLog]) -> None:
    """Log the messages collected while loading the settings, then the command line."""
    writers = {"info": log.info, "warn": log.warn}
    for message in messages:
        writers[message.level](message.message, **message.fields)
    log.info("Running: ", args=[sys.argv[0], *hide_secrets(arguments)])


def reject_settings(
    log: Logger, arguments: Sequence[str], messages: Sequence[DeferredLog], error: ConfigError
) -> int:
    """Log why the member cannot start and return the exit code."""
    if not log.is_enabled_for(Level.WARN):
        log = open_logger()
    log_start(log, arguments, messages)
    try:
        if isinstance(error, ShadowedVariable):
            log.fatal(str(error), environment_variable=error.variable)
        log.warn("failed to verify flags", **error.fields)
        if isinstance(error, config_rules.UnsetAdvertiseClientUrls):
            log.warn("advertise client URLs are not set", error=str(error))
    finally:
        failed_start.explain_settings(error)
    return EXIT_BAD_SETTINGS


def default_host() -> str | None:
    """Return the local IPv4 address of the default route, or None if there is none. Sends no packets."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            # Connecting a UDP socket only consults the routing table. The address is in TEST-NET-1.
            probe.connect(("192.0.2.1", 9))
            host: str = probe.getsockname()[0]
        except OSError:
            return None
    return host


if __name__ == "__main__":
    raise SystemExit(main())
