"""The command `txn`: parses comparisons and operations from standard input and sends them as one transaction.

The input has three blocks of lines, each ended by an empty line: comparisons, operations for success and
operations for failure.
"""

import re
import sys
from collections.abc import Iterator, Sequence
from typing import Final

from etcdpy.client import rpcs
from etcdpy.commands.commandline.go_text import SPACES, parse_int, quote, split_words, trim_space, unquote
from etcdpy.commands.commandline.help import usage_text
from etcdpy.commands.commandline.parser import Command, Flag, HelpRequested, UsageError, parse
from etcdpy.commands.ctl import flags, responses
from etcdpy.commands.ctl.client import open_client
from etcdpy.commands.ctl.kv import delete_request, put_request, range_request
from etcdpy.commands.ctl.log_lines import log_line
from etcdpy.commands.ctl.printer import write
from etcdpy.commands.ctl.standard_input import read_lines
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import (
    EXIT_INVALID_INPUT,
    CommandError,
    check_argument_count,
    value_errors,
)
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.operations.invocation.options import Options

RESULTS: Final = {
    "=": pb.Compare.EQUAL,
    "!=": pb.Compare.NOT_EQUAL,
    ">": pb.Compare.GREATER,
    "<": pb.Compare.LESS,
}
TARGETS: Final = {
    "ver": pb.Compare.VERSION,
    "version": pb.Compare.VERSION,
    "c": pb.Compare.CREATE,
    "create": pb.Compare.CREATE,
    "m": pb.Compare.MOD,
    "mod": pb.Compare.MOD,
    "val": pb.Compare.VALUE,
    "value": pb.Compare.VALUE,
    "lease": pb.Compare.LEASE,
}
# Escapes and flags make the text longer than its request.
LETTERS_PER_BYTE_MAX: Final = 8


def txn(arguments: Sequence[str], options: Options) -> None:
    """Read a transaction from standard input and send it."""
    check_argument_count(arguments, 0, "txn command does not accept argument")
    client = open_client(options)
    interactive = options.is_set("interactive")
    lines = read_lines(LETTERS_PER_BYTE_MAX * client.settings.max_request_bytes)
    request = pb.TxnRequest()
    _prompt("compares:", interactive)
    request.compare.extend(map(parse_compare, _read_block(lines)))
    _prompt("success requests (get, put, del):", interactive)
    request.success.extend(map(parse_operation, _read_block(lines)))
    _prompt("failure requests (get, put, del):", interactive)
    request.failure.extend(map(parse_operation, _read_block(lines)))
    client.printer.show(responses.txn(client.call(rpcs.TXN, request, no_timeout=True), client.printer))


def _prompt(text: str, interactive: bool) -> None:
    if interactive:
        write(text + "\n")


def _read_block(lines: Iterator[str]) -> Iterator[str]:
    """Yield the lines up to the next empty line. Raises CommandError if the input ends first."""
    while True:
        line = next(lines, "")
        if not line.endswith("\n"):
            hint = "end each of the three blocks (compares, success, failure) with an empty line"
            log_line("warn", "the transaction is incomplete and was not sent", hint=hint)
            raise CommandError("EOF", EXIT_INVALID_INPUT)
        line = trim_space(line)
        if not line:
            return
        yield line


def parse_compare(line: str) -> pb.Compare:
    """Parse a comparison such as `mod("key") > "0"`. Raises CommandError."""
    target, parenthesis, rest = line.partition("(")
    if not parenthesis:
        raise _malformed(line)
    key, operator, value = _split_compare(rest)
    if value is None:
        got = f"{target}({quote(key)}) {operator} {quote('')}"
        raise CommandError(f"malformed comparison: {line}; got {got}", EXIT_INVALID_INPUT)
    if target not in TARGETS:
        raise _malformed(f"{line} (unknown target {target})")
    if operator not in RESULTS:
        raise _malformed(f"{line} (unknown operator {operator})")
    compare = pb.Compare(result=RESULTS[operator], target=TARGETS[target], key=text_bytes(key))
    if compare.target == pb.Compare.VALUE:
        compare.value = text_bytes(value)
        return compare
    try:
        number = parse_int(value, 16 if target == "lease" else 10)
    except ValueError:
        raise CommandError(f"invalid txn compare request: {line}", EXIT_INVALID_INPUT) from None
    match compare.target:
        case pb.Compare.VERSION:
            compare.version = number
        case pb.Compare.CREATE:
            compare.create_revision = number
        case pb.Compare.MOD:
            compare.mod_revision = number
        case _:
            compare.lease = number
    return compare


def _malformed(text: str) -> CommandError:
    return CommandError(f"malformed comparison: {text}", EXIT_INVALID_INPUT)


def _split_compare(text: str) -> tuple[str, str, str | None]:
    """Split text such as `"key") > "value"` into key, operator and value.

    On a syntax error, the value is None and any other unparsed part is empty.
    """
    text = text.lstrip(SPACES)
    try:
        key, end = unquote(text)
    except ValueError:
        return "", "", None
    middle = re.match(rf"\)[{SPACES}]+([^{SPACES}]+)[{SPACES}]*", text[end:])
    if middle is None:
        return key, "", None
    try:
        return key, middle[1], unquote(text[end + middle.end() :])[0]
    except ValueError:
        return key, middle[1], None


def parse_operation(line: str) -> pb.RequestOp:
    """Parse an operation such as `put key "a value"`, including its flags. Raises CommandError."""
    with value_errors(code=EXIT_INVALID_INPUT):
        words = split_words(line)
    if len(words) < 2:
        raise CommandError(f"invalid txn compare request: {line}", EXIT_INVALID_INPUT)
    try:
        invocation = parse(OPERATIONS, words, by_prefix=True)
    except (HelpRequested, UsageError) as error:
        if error.command is not None:
            sys.stderr.write(usage_text(OPERATIONS, error.command) + "\n")
        raise CommandError(f"invalid txn request: {line}", EXIT_INVALID_INPUT) from None
    match invocation.command.name:
        case "get":
            return pb.RequestOp(request_range=range_request(invocation.arguments, invocation.options))
        case "put":
            return pb.RequestOp(request_put=put_request(invocation.arguments, invocation.options))
        case _:
            return pb.RequestOp(request_delete_range=delete_request(invocation.arguments, invocation.options))


def _operation(name: str, short: str, arguments: str, flags: tuple[Flag, ...]) -> Command:
    # `run` is never called, but a command without a function would be parsed as a group of commands.
    return Command(name, short, f"{name} [options] {arguments}", flags, run=lambda *_: None)


OPERATIONS: Final = Command(
    "",
    "Operations of a transaction",
    commands=(
        _operation("get", "Get a key or a range of keys", "<key> [range_end]", flags.GET),
        _operation("put", "Store a value under a key", "<key> <value>", flags.PUT),
        _operation("del", "Delete a key or a range of keys", "<key> [range_end]", flags.DELETE),
    ),
)
