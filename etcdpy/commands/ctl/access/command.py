"""Runs `auth dump` and `auth apply`."""

import io
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import Final, NoReturn

from etcdpy.client.errors import EtcdError
from etcdpy.commands.ctl.access.report import AccessReport
from etcdpy.commands.ctl.changes import steps
from etcdpy.commands.ctl.changes.foreign_keys import ends_inside_word
from etcdpy.commands.ctl.changes.signals import stopping_on_signals
from etcdpy.commands.ctl.changes.steps import UNCHANGED
from etcdpy.commands.ctl.client import CommandClient, command_errors, go_error_text
from etcdpy.commands.ctl.files.apply import EXIT_DIFFERENT
from etcdpy.commands.ctl.files.dump import check_output, open_dumping_client, save_dump
from etcdpy.commands.ctl.files.request import check_needs_no_input
from etcdpy.commands.ctl.flags import ANY_PREFIX
from etcdpy.commands.ctl.printer import write
from etcdpy.operations.invocation.errors import EXIT_INTERRUPTED, CommandError, check_argument_count
from etcdpy.operations.invocation.progress import Progress
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.access.accounts import ALL_KEYS, Change, name_label
from etcdpy.tools.access.cluster import (
    Request,
    build_requests,
    find_callers,
    find_other_passwords,
    find_oversized_change,
    is_current,
    read_accounts,
)
from etcdpy.tools.access.document import json_document, yaml_lines
from etcdpy.tools.access.parsing import AccessFile
from etcdpy.tools.access.plan import NoSafeOrder, find_changes, find_problems, order_changes
from etcdpy.tools.changes.problems import Problem
from etcdpy.tools.files.key_file import syntax_of
from etcdpy.tools.files.source import STANDARD_INPUT
lazy from etcdpy.operations.invocation.options import Options

_CONTINUE: Final = "The file is not in force. Run the command again to continue"
# Each change of an account invalidates all JWTs, so a steady series of changes would lock their clients out.
# Changes are therefore sent in bursts, with a pause that is long enough for a login and a request.
BURST_S: Final = 0.5
PAUSE_S: Final = 0.5
LABEL_LETTERS_MAX: Final = 200


def dump(arguments: Sequence[str], options: Options) -> None:
    """Print or save all users, roles and permissions."""
    check_argument_count(arguments, 0, "auth dump command takes no arguments; --output names a file")
    path = check_output(options)
    with closing(open_dumping_client(options)) as client, command_errors():
        accounts = read_accounts(client).accounts
    is_json = (syntax_of(path, "dump") or client.printer.format) == "json"
    text = json_document(accounts) if is_json else "".join(yaml_lines(accounts))
    if path:
        save_dump(path, io.BytesIO(text.encode()))
    else:
        write(text)


def apply(arguments: Sequence[str], options: Options) -> None:
    """Make the users and roles of a file match it."""
    check_argument_count(
        arguments, 1, "auth apply command needs one argument: a file, or - for standard input"
    )
    path = arguments[0]
    if path == STANDARD_INPUT:
        check_needs_no_input(options)
    is_allowed = options.is_set("allow-no-password")
    file = AccessFile(path, prunes=options.is_set("prune"), allows_no_password=is_allowed)
    with closing(steps.open_writing_client(options)) as client:
        with steps.before_writing(), command_errors():
            run = _Run(client, file)
        if options.is_set("check"):
            run.check()
            return
        with steps.before_writing(), command_errors():
            requests = run.prepare()
            is_asking = bool(requests) and not (options.is_set("yes") or options.is_set("dry-run"))
            run.report.show_preview(is_asking=is_asking and steps.has_terminal())
        if options.is_set("dry-run"):
            run.report.show_result("dry-run")
            return
        if is_asking:
            steps.ask(options)
        run.write(requests)


class _Run:
    """One run of `auth apply`. Its methods raise CommandError; the constructor and `prepare` also EtcdError.

    Attributes:
        is_stopping: whether a signal has arrived.
    """

    def __init__(self, client: CommandClient, file: AccessFile) -> None:
        self.is_stopping = False
        self._client = client
        self._new_clients = ExitStack()
        self._file = file
        self._burst_end = 0.0
        self._reading = read_accounts(client)
        current = self._reading.accounts
        self._target = file.target(current)
        self._changes = find_changes(current, self._target)
        named = [] if client.options.is_set("skip-passwords") else sorted(file.password_sources)
        existing = [user for user in named if user in current.users]
        self._passwords = file.read_passwords(existing, "; --skip-passwords keeps the old passwords")
        self._new_users = sorted(self._target.users.keys() - current.users.keys())
        without = {user: None for user in existing if file.password_sources[user][0] == "no_password"}
        self._password_changes = [Change("change", user) for user in self._find_other_passwords(without)]
        self.report = AccessReport(client, [*self._password_changes, *self._changes])
        if self._passwords and not self._reading.status.enabled:
            self.report.notes.append("Passwords cannot be compared until `auth enable`, so a run sets them.")

    def _find_other_passwords(self, without_password: dict[str, None]) -> list[str]:
        """Return the existing users who need the file's password. Only a login can compare a password."""
        if self._reading.status.enabled:
            return find_other_passwords(self._client, {**without_password, **self._passwords})
        return [] if self._client.options.is_set("check") else list(self._passwords)

    def check(self) -> None:
        """Print the differences, and exit with EXIT_DIFFERENT if there are any."""
        if not self._client.options.is_set("skip-passwords"):
            with steps.before_writing():
                self._file.read_passwords(sorted(self._file.password_sources.keys() & self._new_users))
        self.report.show_preview()
        self.report.show_result("different" if self.report.changes else "same")
        if self.report.changes:
            raise CommandError("", EXIT_DIFFERENT)

    def prepare(self) -> list[list[Request]]:
        """Order the changes, and return the requests of each. Refuse a plan that could not be finished."""
        report = self.report
        current = self._reading.accounts
        callers = find_callers(self._client.settings, self._reading)
        if problems := [*find_problems(current, self._target, callers), *self._find_wide_prefixes()]:
            self._refuse(problems)
        passwords = self._file.read_passwords(self._new_users)
        if not self._reading.status.enabled:
            report.notes.append("Authentication is off, so everyone may do everything until `auth enable`.")
        try:
            # Passwords come first, so that a leaked one never gets the new rights.
            report.changes = [*self._password_changes, *order_changes(current, self._target, self._changes)]
            requests = list(build_requests(self._reading, report.changes, self._passwords | passwords))
        except NoSafeOrder as error:
            self._refuse([Problem("order", str(error))])
        if change := find_oversized_change(self._client, report.changes, requests):
            label = change.label[:LABEL_LETTERS_MAX]
            remedy = "shorten it, or raise --max-request-bytes of the members"
            self._refuse([Problem("size", f"{label}... is too large for a request; {remedy}")])
        return requests

    def _find_wide_prefixes(self) -> Iterator[Problem]:
        """Refuse each new grant whose prefix is empty or ends inside a word. That is probably a mistake."""
        if self._client.options.is_set(ANY_PREFIX.name):
            return
        for action, _, role, keys, _ in self._changes:
            if action == "grant" and keys and (role, keys) in self._file.prefixes:
                if keys == ALL_KEYS:
                    slip = "an empty prefix, which opens all keys; name a prefix"
                elif ends_inside_word(keys.key):
                    opened = key_label(keys.key + b"2/name")
                    slip = f"the {keys.label}, which also opens keys such as {opened}; end it with /"
                else:
                    continue
                yield Problem(
                    "prefix", f"the role {name_label(role)} has {slip}, or pass --{ANY_PREFIX.name}"
                )

    def write(self, requests: list[list[Request]]) -> None:
        """Send the requests one by one, and print the result."""
        with steps.before_writing(), command_errors():
            if requests and not is_current(self._client, self._reading.status):
                raise CommandError("the accounts have changed since the preview; run the command again")
        status = "incomplete"
        self._burst_end = time.monotonic() + BURST_S
        with (
            self._new_clients,
            stopping_on_signals(self, "`etcdpyctl auth apply --check` shows what differs"),
        ):
            try:
                with Progress("Writing", len(requests), in_bytes=False) as progress:
                    for change, group in zip(self.report.changes, requests, strict=True):
                        self._send(change, group)
                        progress.advance(1)
                if requests:
                    self._verify()
                status = "done"
            finally:
                self.report.show_result(status)

    def _send(self, change: Change, requests: list[Request]) -> None:
        if self._reading.status.enabled and time.monotonic() > self._burst_end:
            time.sleep(PAUSE_S)
            self._burst_end = time.monotonic() + BURST_S
        if self.is_stopping:
            raise CommandError(f"interrupted. {_CONTINUE}", EXIT_INTERRUPTED)
        for rpc, request in requests:
            try:
                self._client.try_call(rpc, request)
            except EtcdError as error:
                if error.maybe_applied:
                    self.report.outcome = "unknown"
                ending = UNCHANGED if self.report.outcome == "unchanged" else _CONTINUE
                text = f"cannot {change.action} {change.label}: {go_error_text(error)}. {ending}"
                raise CommandError(text) from error
            self.report.outcome = "changed"
        self.report.applied += 1
        if change.action == "change" and change.user == self._client.settings.user:
            # Changing our own password has invalidated our token, so log in again with the new one.
            old = self._client
            settings = replace(old.settings, password=self._passwords[change.user])
            self._client = self._new_clients.enter_context(
                closing(CommandClient(old.options, settings, old.printer))
            )

    def _verify(self) -> None:
        with command_errors():
            current = read_accounts(self._client).accounts
        if find_changes(current, self._file.target(current)):
            raise CommandError(f"another client has changed the accounts meanwhile. {_CONTINUE}")

    def _refuse(self, problems: list[Problem]) -> NoReturn:
        self.report.problems = problems
        self.report.show_preview()
        self.report.show_result("refused")
        raise CommandError("; ".join(problem.text for problem in problems))
