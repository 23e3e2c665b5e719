"""Runs `edit`: reads a key, opens the editor, and writes the value unless the key has changed meanwhile."""

import sys
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
lazy from pathlib import Path

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.commands.commandline.go_text import json_text
from etcdpy.commands.ctl.changes.steps import UNCHANGED, open_writing_client
from etcdpy.commands.ctl.changes.suggestions import revert_command
from etcdpy.commands.ctl.client import CommandClient, go_error_text
from etcdpy.commands.ctl.edit.draft import Draft
from etcdpy.commands.ctl.edit.editor import find_editor, recorded_signals, run_editor
from etcdpy.commands.ctl.printer import write
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import (
    EXIT_ERROR,
    EXIT_INVALID_INPUT,
    CommandError,
    check_argument_count,
)
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.files.output import as_text
from etcdpy.tools.history.keys import History, Selection
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.proto.kv_pb2 import KeyValue


@dataclass(frozen=True, slots=True)
class _Outcome:
    """How an edit has ended. `revision` is that of its write, and `code` is the exit code."""

    status: str
    message: str
    revision: int | None = None
    code: int = 0


def edit(arguments: Sequence[str], options: Options) -> None:
    """Change the value of a key in an editor."""
    check_argument_count(arguments, 1, "edit command needs one argument: a key")
    editor = find_editor()
    with closing(open_writing_client(options)) as client:
        pair = _read(client, text_bytes(arguments[0]))
        may_use_output = client.printer.format != "json" and sys.stdout.isatty()
        with recorded_signals() as signals:
            draft = Draft(pair.key, pair.value)
            kept = None
            try:
                run_editor(editor, draft.path, signals, may_use_output=may_use_output)
                outcome = _save(client, pair, draft)
            except CommandError as error:
                outcome = _Outcome("failed", f"{error}. {UNCHANGED}", code=error.code)
            if outcome.code:
                kept = draft.keep_changes()
            else:
                draft.remove()
            _report(client, pair, outcome, kept)


def _read(client: CommandClient, key: bytes) -> KeyValue:
    pairs = client.call(rpcs.RANGE, pb.RangeRequest(key=key)).kvs
    if not pairs:
        raise CommandError(f"{key_label(key)} does not exist; `put` creates a key, and `ls` lists a folder")
    if not _is_text(pairs[0].value):
        problem = f"the value of {key_label(key)} is not UTF-8 text, and an editor could damage it"
        raise CommandError(f"{problem}; use `get` and `put`")
    return pairs[0]


def _is_text(value: bytes) -> bool:
    return b"\0" not in value and as_text(value) is not None


def _save(client: CommandClient, pair: KeyValue, draft: Draft) -> _Outcome:
    """Validate and write the edited text. Raises CommandError only if nothing was written."""
    try:
        value = draft.read()
    except OSError as error:
        raise CommandError(f"cannot read the edited file: {error.strerror}") from error
    if value == pair.value:
        advice = "If your editor is still open, it needs a flag such as --wait in VISUAL or EDITOR"
        return _Outcome("unchanged", f"{UNCHANGED}. {advice}")
    if not value:  # an empty file cancels the edit, as in git and kubectl
        raise CommandError("the file is empty; use `put KEY ''` to store an empty value", EXIT_INVALID_INPUT)
    if not _is_text(value):
        raise CommandError("the file was not saved as UTF-8 text", EXIT_INVALID_INPUT)
    return _write(client, pair, value)


def _write(client: CommandClient, pair: KeyValue, value: bytes) -> _Outcome:
    key = pair.key
    label = key_label(pair.key)
    request = pb.TxnRequest(
        compare=[pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=pair.mod_revision)],
        success=[pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, ignore_lease=True))],
        failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key))],
    )
    try:
        response = client.try_call(rpcs.TXN, request)
    except EtcdError as error:
        if not error.maybe_applied:
            raise CommandError(go_error_text(error)) from error
        doubt = f"The outcome is unknown; `history --diff` shows whether {label} was written"
        return _Outcome("unknown", f"{go_error_text(error)}. {doubt}", code=EXIT_ERROR)
    if response.succeeded:
        revision = response.header.revision
        return _Outcome("done", f"Saved {label} at revision {revision}", revision)
    current = response.responses[0].response_range.kvs
    if not current:
        cause = f"{label} was deleted meanwhile{', or its lease has expired' if pair.lease else ''}"
    elif current[0].value == value:
        return _Outcome("unchanged", f"{label} already has this value")
    else:
        cause = f"another client has changed {label} meanwhile, at revision {current[0].mod_revision}"
    return _Outcome("conflict", f"{cause}. {UNCHANGED}", code=EXIT_ERROR)


def _report(client: CommandClient, pair: KeyValue, outcome: _Outcome, kept: Path | None) -> None:
    """Print the result, and raise CommandError for a failure."""
    text = "" if outcome.code else f"{outcome.message}.\n"
    undo = None
    if outcome.revision and not pair.lease:  # `rollback` skips leased keys
        history = History(client, Selection(pair.key, is_prefix=False))
        undo = revert_command(history, outcome.revision, outcome.revision)
        text += f"To undo this:\n  {undo}\n"
    result = {
        "status": outcome.status,
        "key": pair.key,
        "revision": outcome.revision,
        "revert_command": undo,
        "file": None if kept is None else str(kept),
    }
    try:
        write(json_text(result) + "\n" if client.printer.format == "json" else text, may_exit=False)
    except CommandError:
        sys.stderr.write(text)  # after a closed pipe, the user must still learn what has happened
        if not outcome.code:
            raise
    if outcome.code:
        where = "" if kept is None else f".\nYour text is kept in {kept}"
        raise CommandError(outcome.message + where, outcome.code)
