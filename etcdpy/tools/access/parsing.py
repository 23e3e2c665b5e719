"""Reads and validates the file of `auth apply`, and the passwords that it names."""

import os
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from etcdpy.client.keys import UNBOUNDED, prefix_end
from etcdpy.foundation.text_input import FileError, decode_source, read_password_file
from etcdpy.foundation.tokens import (
    Token,
    TokenKind,
    base64_bytes,
    is_null,
    map_entries,
    quote_name,
    token_bytes,
)
from etcdpy.state.auth import ROOT
from etcdpy.state.auth.passwords import PASSWORD_BYTES_MAX
from etcdpy.storage.bolt.page import KEY_BYTES_MAX
from etcdpy.tools.access.accounts import ALL_KEYS, RIGHTS, Accounts, Keys, name_label
from etcdpy.tools.access.document import BEGIN_MARK
from etcdpy.tools.files.formats.content import FILE_BYTES_MAX, SizeLimit
from etcdpy.tools.files.formats.dump_fields import check_complete
from etcdpy.tools.files.formats.tree import nested_tokens
from etcdpy.tools.files.key_file import syntax_of, syntax_of_dump
from etcdpy.tools.files.output import as_text
from etcdpy.tools.files.source import file_errors, read_source

_SECTIONS: Final = ("roles", "users")
_PERMISSION_FIELDS: Final = ("allow", "prefix", "key", "from", "to")
# The fields of a user that say where its password is, each with what it needs.
_PASSWORD_FIELDS: Final = {
    "password_file": "the path of a file",
    "password_env": "the name of a variable",
    "no_password": "the value true",
}
_GIVE_PASSWORD: Final = "give it password_file or password_env, or no_password: true if it has a certificate"


class AccessFile:
    """The content of a file, or of standard input for `-`. The public methods raise CommandError.

    The structure is checked while the tokens are produced.

    Attributes:
        password_sources: by user, the name and value of its password field, if it has one.
        prefixes: the role and the keys of each permission that is written as a prefix.
    """

    def __init__(self, path: str, *, prunes: bool, allows_no_password: bool = False) -> None:
        self.accounts = Accounts()
        self.password_sources: dict[str, tuple[str, Token]] = {}
        self.prefixes: set[tuple[str, Keys]] = set()
        self._path = path
        self._prunes = prunes
        self._allows_no_password = allows_no_password
        # The preview and the requests repeat a name for each of its grants, so a small file could fill the
        # memory.
        self._names = SizeLimit("the names of all grants", FILE_BYTES_MAX)
        with file_errors(path):
            text = decode_source(read_source(path))
            check_complete(text, BEGIN_MARK)
            self._tokens = nested_tokens(text, syntax_of(path, "dump") or syntax_of_dump(text), 0)
            self._parse()

    def target(self, current: Accounts) -> Accounts:
        """Return the accounts that the cluster should have. A prune keeps the built-in role root."""
        file = self.accounts
        if not self._prunes:
            return Accounts(current.roles | file.roles, current.users | file.users)
        return Accounts({ROOT: {}} | file.roles if ROOT in current.roles else file.roles, file.users)

    def read_passwords(self, users: Iterable[str], advice: str = "") -> dict[str, str]:
        """Return the passwords of those users that have one. `advice` follows the error of a bad one."""
        passwords = {}
        with file_errors(self._path):
            for user in users:
                source = self.password_sources.get(user)
                if source is None and user == ROOT:
                    problem = "without a password, the new user root would be locked out by `auth enable`"
                    raise FileError(None, f"{problem}; {_GIVE_PASSWORD}")
                if source is None and not self._allows_no_password:
                    problem = f"the new user {name_label(user)} could never get a password"
                    raise FileError(None, f"{problem}; {_GIVE_PASSWORD}, or pass --allow-no-password")
                if source is not None and source[0] != "no_password":
                    field, value = source
                    try:
                        passwords[user] = _read_password(field, value.text, os.path.dirname(self._path))
                    except ValueError as error:
                        raise FileError(value.line, f"the user {name_label(user)}: {error}{advice}") from None
        return passwords

    def _parse(self) -> None:
        root = next(self._tokens, None)
        if root is None:
            raise FileError(1, "the file is empty; it needs the fields roles and users")
        missing = set(_SECTIONS)
        for section, start in self._entries(root, "the file", _SECTIONS):
            missing.remove(section)
            read = self._read_role if section == "roles" else self._read_user
            for name, value in self._entries(start, section):
                read(name, value)
        next(self._tokens, None)  # the tokenizer raises an error if text follows the map
        if self._prunes and missing:
            raise FileError(None, f"the field {min(missing)} is missing, so --prune would delete all of them")

    def _read_role(self, role: str, start: Token) -> None:
        granted = self.accounts.roles.setdefault(role, {})
        for item in self._items(start, "a role's permissions"):
            if role == ROOT:
                raise FileError(item.line, "the role root allows everything; write root: []")
            self._names.add(len(role))
            keys, rights = self._read_permission(role, item)
            granted[keys] = granted.get(keys, 0) | rights

    def _read_permission(self, role: str, start: Token) -> tuple[Keys, int]:
        fields = {
            name: self._read_bytes(name, value)
            for name, value in self._entries(start, "a permission", _PERMISSION_FIELDS)
        }
        rights = RIGHTS.get(fields.pop("allow", b"").decode("latin-1").lower())
        if rights is None:
            raise FileError(start.line, "a permission needs the field allow, with read, write or readwrite")
        match sorted(fields):
            case ["prefix"]:
                prefix = fields["prefix"]
                keys = Keys(prefix, prefix_end(prefix)) if prefix else ALL_KEYS
                self.prefixes.add((role, keys))
                return keys, rights
            case ["key"]:
                return Keys(fields["key"]), rights
            case ["from"]:
                return Keys(fields["from"], UNBOUNDED), rights
            case ["from", "to"] if fields["to"]:
                return Keys(fields["from"], fields["to"]), rights
        raise FileError(start.line, "a permission needs one of: prefix, key, from, or from with an end in to")

    def _read_user(self, user: str, start: Token) -> None:
        for name, value in self._entries(start, "a user", ("roles", *_PASSWORD_FIELDS)):
            if name == "roles":
                self.accounts.users[user] = frozenset(map(_name, self._items(value, "a user's roles")))
                self._names.add(len(user) * len(self.accounts.users[user]))
            elif user in self.password_sources:
                raise FileError(value.line, f"a user has only one of {', '.join(_PASSWORD_FIELDS)}")
            elif not _is_password_source(name, _text(name, value)):
                raise FileError(value.line, f"{name} needs {_PASSWORD_FIELDS[name]}")
            else:
                self.password_sources[user] = (name, value)
        if user not in self.accounts.users:
            raise FileError(start.line, "a user needs the field roles; write roles: [] for none")

    def _read_bytes(self, name: str, start: Token) -> bytes:
        if start.kind is not TokenKind.MAP:
            return _text(name, start).encode()
        found = [value for _, value in self._entries(start, name, ("base64",)) if _text("base64", value)]
        if not found:
            raise FileError(start.line, f"{name} needs text or {{base64: ...}}")
        return base64_bytes(found[0])

    def _entries(self, start: Token, what: str, known: Collection[str] = ()) -> Iterator[tuple[str, Token]]:
        """Yield the names of a map, each with the first token of its value."""
        expected = f"the fields {', '.join(known)}" if known else "names, or {} for none"
        if start.kind is not TokenKind.MAP:
            raise FileError(start.line, f"{what} must be a map with {expected}")
        seen = set()
        for token, value in map_entries(self._tokens):
            name = _name(token)
            if known and name not in known:
                # YAML reads `password:secret` as one name. Cut it at the colon, so the error shows no secret.
                shown = quote_name("".join(name.partition(":")[:2]).encode())
                raise FileError(token.line, f"unknown field {shown}; expected {expected}")
            if name in seen:
                raise FileError(token.line, f"duplicate name {quote_name(name.encode())}")
            seen.add(name)
            yield name, value

    def _items(self, start: Token, what: str) -> Iterator[Token]:
        """Yield the first token of each item of a list."""
        if start.kind is not TokenKind.LIST:
            raise FileError(
                start.line, f"{what} must be a list; begin each with a dash, or write [] for none"
            )
        while (item := next(self._tokens)).kind is not TokenKind.END:
            yield item


def _is_password_source(field: str, text: str) -> bool:
    return text.lower() == "true" if field == "no_password" else bool(text) and "\0" not in text


def _read_password(field: str, text: str, folder: str) -> str:
    password: str | None
    if field == "password_file":
        password = read_password_file(os.path.join(folder, os.path.expanduser(text)))
    else:
        password = as_text(os.fsencode(os.environ.get(text, "")))
        # The error omits the name, which may be a password that was put there by mistake.
        if not password or password.isspace() or password.endswith(("\r", "\n")):
            raise ValueError("the variable of password_env must be set to UTF-8 text without a line end")
    if len(password.encode()) > PASSWORD_BYTES_MAX:
        raise ValueError(f"the password is longer than {PASSWORD_BYTES_MAX} bytes")
    return password


def _text(what: str, token: Token) -> str:
    # An unfilled template leaves a null. Read as an empty prefix, it would grant access to all keys.
    if token.kind is not TokenKind.TEXT or is_null(token):
        raise FileError(token.line, f"{what} needs text; put it in quotes if it is empty or special in YAML")
    return token_bytes(token).decode()


def _name(token: Token) -> str:
    name = _text("a name", token)
    if not 0 < len(name.encode()) <= KEY_BYTES_MAX:
        raise FileError(token.line, f"a name must have 1 to {KEY_BYTES_MAX:,} bytes")
    return name
