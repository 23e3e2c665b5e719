"""The command `watch`, which prints changes to keys and can run a command for each event."""

import errno
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final
lazy import signal

from etcdpy.client.errors import TEXT_COMPACTED, EtcdError
from etcdpy.client.keys import prefix_end
from etcdpy.commands.commandline.go_text import quote, split_words
from etcdpy.commands.commandline.parser import parse_flags
from etcdpy.commands.ctl import flags, responses
from etcdpy.commands.ctl.client import CommandClient, go_error_text, open_client
from etcdpy.commands.ctl.printer import write
from etcdpy.commands.ctl.standard_input import read_line
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.systems.process_groups import run_while
from etcdpy.foundation.systems.processes import start_command
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import (
    EXIT_BAD_ARGUMENTS,
    EXIT_ERROR,
    EXIT_INTERRUPTED,
    EXIT_INVALID_INPUT,
    CommandError,
    value_errors,
)
from etcdpy.proto import kv_pb2 as kv
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools.resuming_watch import ResumingWatch
lazy from etcdpy.operations.invocation.options import Options

BAD_ARGUMENT_COUNT: Final = "bad number of arguments"


@dataclass(frozen=True, slots=True)
class WatchArguments:
    """The arguments of one watch: key and range end, the command to run for each event, and the flags."""

    keys: tuple[str, ...]
    command: tuple[str, ...]
    options: Options

    def request(self) -> pb.WatchCreateRequest:
        """Build the request that creates the watch. Raises CommandError."""
        if not self.keys:
            raise CommandError(BAD_ARGUMENT_COUNT, EXIT_BAD_ARGUMENTS)
        key = text_bytes(self.keys[0])
        end = b""
        if len(self.keys) == 2:
            if self.options.is_set("prefix"):
                raise CommandError("`range_end` and `--prefix` are mutually exclusive", EXIT_BAD_ARGUMENTS)
            end = text_bytes(self.keys[1])
        if self.options.is_set("prefix"):
            end = prefix_end(key)
            key = key or b"\0"
        return pb.WatchCreateRequest(
            key=key,
            range_end=end,
            start_revision=self.options.number("rev"),
            prev_kv=self.options.is_set("prev-kv"),
            progress_notify=self.options.is_set("progress-notify"),
        )


def watch(arguments: Sequence[str], options: Options) -> None:
    """Print events until the server cancels the watch."""
    keys_from_environment = _read_environment()
    if options.is_set("interactive"):
        _run_interactively(options, keys_from_environment)
        return
    # The name of the command may be abbreviated.
    name_position = next(
        position for position, word in enumerate(options.argv) if word and "watch".startswith(word)
    )
    words = options.argv[name_position + 1 :]
    parsed = _parse_arguments(arguments, words, options, keys_from_environment)
    client = open_client(options)
    _print_events(client, ResumingWatch(client, parsed.request()), parsed.command)
    raise CommandError("watch is canceled by the server", EXIT_INTERRUPTED)


def _read_environment() -> tuple[str, ...]:
    """Return the key and range end from `ETCDCTL_WATCH_*`, omitting unset values. Raises CommandError."""
    key, end = (os.environ.get(name, "") for name in flags.WATCH_VARIABLES)
    if end and not key:
        text = f"ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={quote(end)}"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    return tuple(word for word in (key, end) if word)


def _parse_arguments(
    arguments: Sequence[str],
    words: Sequence[str],
    options: Options,
    keys_from_environment: tuple[str, ...],
) -> WatchArguments:
    """Separate the keys from the command after `--`. Raises CommandError.

    Args:
        arguments: positional arguments: the keys and the command.
        words: all words after `watch`, including flags and `--`.
    """
    command: tuple[str, ...] = ()
    if "--" in words:
        command = tuple(words[words.index("--") + 1 :])
        if not command:
            text = f"{BAD_ARGUMENT_COUNT} (found separator --, but no commands)"
            raise CommandError(text, EXIT_BAD_ARGUMENTS)
    elif not words and not keys_from_environment:
        raise CommandError(BAD_ARGUMENT_COUNT, EXIT_BAD_ARGUMENTS)
    keys = tuple(arguments[: len(arguments) - len(command)])
    if keys and keys_from_environment:
        raise CommandError(f"{BAD_ARGUMENT_COUNT} (found conflicting environment key)", EXIT_BAD_ARGUMENTS)
    return WatchArguments((*keys_from_environment, *keys), command, options)


def _run_interactively(options: Options, keys_from_environment: tuple[str, ...]) -> None:
    """Read `watch` and `progress` commands from standard input. Each watch runs in its own thread."""
    client = open_client(options)
    watches: list[ResumingWatch] = []
    for line in iter(read_line, ""):
        line = line.removesuffix("\n")
        with value_errors(code=EXIT_INVALID_INPUT):
            words = split_words(line)
        match words[:1]:
            case []:
                sys.stderr.write(f"Invalid command: {line} (watch and progress supported)\n")
            case ["watch"] if len(words) < 2 and not keys_from_environment:
                sys.stderr.write(f"Invalid command {line} (command type or key is not provided)\n")
            case ["watch"]:
                _start_watch(client, watches, line, words[1:], keys_from_environment)
            case ["progress"]:
                for stream in watches:
                    stream.request_progress()
            case _:
                sys.stderr.write(f"Invalid command {line} (only support watch)\n")
    raise CommandError("error reading watch request line: EOF", EXIT_INVALID_INPUT)


def _start_watch(
    client: CommandClient,
    watches: list[ResumingWatch],
    line: str,
    words: Sequence[str],
    keys_from_environment: tuple[str, ...],
) -> None:
    with value_errors():
        arguments, options = parse_flags(flags.WATCH, words)
    parsed = _parse_arguments(arguments, words, options, keys_from_environment)
    try:
        request = parsed.request()
    except CommandError as error:
        sys.stderr.write(f"Invalid command {line} ({error})\n")
        return
    watches.append(ResumingWatch(client, request))
    threading.Thread(target=_print_events, args=(client, watches[-1], parsed.command), daemon=True).start()


def _print_events(client: CommandClient, stream: ResumingWatch, command: Sequence[str]) -> None:
    """Print each event of a watch and run `command` for it, until the watch is canceled."""
    try:
        for response in stream.responses():
            if response.canceled:
                text = TEXT_COMPACTED if response.compact_revision else printable(response.cancel_reason)
                sys.stderr.write(f"watch was canceled ({text})\n")
                if not response.compact_revision:
                    response = pb.WatchResponse(canceled=True)
            elif not response.events:
                write(f"progress notify: {response.header.revision}\n")
            client.printer.show(responses.watch(response, client.printer))
            for event in response.events if command else ():
                _run_for_event(command, response.header.revision, event)
    except EtcdError as error:
        sys.stderr.write(f"watch was canceled ({go_error_text(error)})\n")


def _run_for_event(command: Sequence[str], revision: int, event: kv.Event) -> None:
    """Run the command with `ETCD_WATCH_*` variables that describe the event. Exit if the command fails."""
    variables = {
        "ETCD_WATCH_REVISION": str(revision),
        "ETCD_WATCH_EVENT_TYPE": quote(kv.Event.EventType.Name(event.type)),
        "ETCD_WATCH_KEY": quote(event.kv.key),
        "ETCD_WATCH_VALUE": quote(event.kv.value),
    }
    failure = run_command(command, variables)[1]
    if failure:
        sys.stderr.write(f"command [{' '.join(map(quote, command))}] error ({failure})\n")
        sys.stderr.flush()
        os._exit(EXIT_ERROR)  # `sys.exit` would only end this thread


def run_command(
    command: Sequence[str], variables: dict[str, str], may_continue: Callable[[], bool] | None = None
) -> tuple[int, str]:
    """Run a command with extra environment variables, for as long as `may_continue` returns True.

    Return its exit code and an error message in the format of Go's `os/exec`, which is empty on success.
    """
    # Do not pass on the variable that we set for our own gRPC library.
    environment = {name: value for name, value in os.environ.items() if (name, value) != flags.LIBRARY_LOG}
    environment |= variables
    try:
        if may_continue is None:
            code = start_command(command, env=environment, stdin=subprocess.DEVNULL).wait()
        else:
            code = run_while(command, may_continue, env=environment, stdin=subprocess.DEVNULL)
    except OSError as error:
        if not os.path.dirname(command[0]) and error.errno in (errno.ENOENT, errno.EACCES, errno.ENOTDIR):
            return EXIT_ERROR, f"exec: {quote(command[0])}: executable file not found in $PATH"
        text = f"fork/exec {command[0]}: {(error.strerror or '').lower()}"
        if error.errno == errno.E2BIG:
            name = max(variables, key=lambda name: len(variables[name]))
            text += f"; {name} has {len(variables[name])} characters, which is too large for a variable"
        return EXIT_ERROR, text
    if code < 0:
        return EXIT_ERROR, f"signal: {(signal.strsignal(-code) or '').lower()}"
    return code, f"exit status {code}" if code else ""
