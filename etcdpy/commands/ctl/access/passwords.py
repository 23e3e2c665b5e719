"""Reads the passwords of new users from the files and variables that the access file names."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final, NamedTuple

from etcdpy.commands.ctl.access.accounts import ROOT, name_label
from etcdpy.commands.ctl.files.output import as_text
from etcdpy.commands.ctl.files.source import file_errors
from etcdpy.commands.ctl.files.tokens import FileError
from etcdpy.foundation.text_input import read_password_file
from etcdpy.state.auth.passwords import PASSWORD_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

# The fields of a user that say where its password is, each with what it needs.
PASSWORD_FIELDS: Final = {
    "password_file": "the path of a file",
    "password_env": "the name of a variable",
    "no_password": "the value true",
}


class PasswordSource(NamedTuple):
    """One of `PASSWORD_FIELDS` with its value."""

    field: str
    text: str
    line: int


def read_passwords(path: str, sources: Mapping[str, PasswordSource], users: Iterable[str]) -> dict[str, str]:
    """Return the passwords of those users that have one. `path` is the access file. Raises CommandError."""
    passwords = {}
    with file_errors(path):
        for user in users:
            source = sources.get(user)
            if source is None and user == ROOT:
                raise FileError(
                    None,
                    "without a password, the new user root would be locked out by `auth enable`; give it "
                    "password_file or password_env, or no_password: true if it has a certificate",
                )
            if source is not None and source.field != "no_password":
                try:
                    passwords[user] = _read(source, os.path.dirname(path))
                except ValueError as error:
                    raise FileError(source.line, f"the new user {name_label(user)}: {error}") from None
    return passwords


def _read(source: PasswordSource, folder: str) -> str:
    password: str | None
    if source.field == "password_file":
        password = read_password_file(os.path.join(folder, os.path.expanduser(source.text)))
    else:
        password = as_text(os.fsencode(os.environ.get(source.text, "")))
        # The error omits the name, which may be a password that was put there by mistake.
        if not password or password.endswith(("\r", "\n")):
            raise ValueError("the variable of password_env must be set, in UTF-8 and without a line end")
    if len(password.encode()) > PASSWORD_BYTES_MAX:
        raise ValueError(f"the password is longer than {PASSWORD_BYTES_MAX} bytes")
    return password
