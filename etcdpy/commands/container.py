"""Entry point of the container image: runs `etcdpy`, accepting the conventions of other etcd images.

    ETCD_ROOT_PASSWORD, ETCD_ROOT_PASSWORD_FILE
        the root password; a cluster without users starts with authentication enabled
    ALLOW_NONE_AUTHENTICATION
        if `no`, refuse to start without a root password, because everyone would have full access
    BITNAMI_DEBUG
        `true` sets `ETCD_LOG_LEVEL=debug`

All other settings are `etcdpy` flags or their `ETCD_*` variables. By default, the data is stored in the
volume and clients are served on all addresses. Other images expect `etcd` as the first argument, so a leading
`etcd` or `etcdpy` is dropped. If the first argument names another program, that program runs instead. An
empty variable counts as unset, and causes a warning if that weakens security.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.commands import cli
from etcdpy.config.flags import variable_of
from etcdpy.foundation.text_input import BOM, read_password_file, unwrap

if TYPE_CHECKING:
    from collections.abc import Mapping, MutableMapping, Sequence

PASSWORD, PASSWORD_FILE = "ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"
ALLOW_NONE = "ALLOW_NONE_AUTHENTICATION"
DEBUG = "BITNAMI_DEBUG"
LOG_LEVEL = "ETCD_LOG_LEVEL"
# These defaults are not set with ENV in the image, because setting both a variable and its flag is an error.
DEFAULTS = {
    "data-dir": "/var/lib/etcd",
    "listen-client-urls": "http://0.0.0.0:2379",
    "advertise-client-urls": "http://0.0.0.0:2379",
}
SERVER_NAMES = frozenset(("etcd", "etcdpy"))
YES = frozenset(("yes", "true", "1"))
NO = frozenset(("no", "false", "0"))
EXIT_NOT_FOUND = 127


class BadVariable(Exception):
    """An environment variable is invalid. The message names the variable and the reason."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run the server, or the program named by the first argument."""
    arguments = list(sys.argv[1:] if argv is None else argv)
    if arguments and not arguments[0].startswith("-"):
        program = arguments.pop(0)
        if Path(program).name not in SERVER_NAMES:
            return exec_program(program, arguments)
    warnings = find_empty_variables(arguments, os.environ)
    try:
        password = take_root_password(os.environ)
    except BadVariable as error:
        sys.stderr.write(f"{error}\n")
        return cli.EXIT_BAD_SETTINGS
    if unwrap(password) != password:
        warnings.append("the quotes or spaces around the root password are part of it")
    for warning in warnings:
        sys.stderr.write(f"warning: {warning}\n")
    set_defaults(arguments, os.environ)
    return cli.main(arguments, root_password=password)


def find_empty_variables(arguments: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """Return warnings about variables that are set but empty, a common accident with templates."""
    values = {name.removeprefix(BOM): value.removesuffix("\r") for name, value in environment.items()}
    empty = {name for name, value in values.items() if not unwrap(value.removeprefix(BOM))}
    has_password = values.get(PASSWORD, "").removeprefix(BOM) or unwrap(values.get(PASSWORD_FILE, ""))
    warnings = []
    if not has_password and unwrap(values.get(ALLOW_NONE, "")).lower() not in YES:
        warnings = [
            f"{name} is empty, so a new cluster has no authentication; {ALLOW_NONE}=no refuses such a start"
            for name in (PASSWORD, PASSWORD_FILE, ALLOW_NONE)
            if name in empty
        ]
    for variable, value in missing_defaults(arguments, environment).items():
        if variable in empty:
            warnings.append(f"{variable} is empty, so the image's default is used: {value}")
    return warnings


def take_root_password(environment: MutableMapping[str, str]) -> str:
    """Return the root password or "", and remove the image's own variables from the environment.

    The password must not stay in the environment, and etcdpy would warn about unknown variables.

    Raises:
        BadVariable: the password cannot be read, or is required and missing.
    """
    for name in (PASSWORD, PASSWORD_FILE, ALLOW_NONE):
        if BOM + name in environment:  # ignoring such a variable would start a cluster without authentication
            environment.setdefault(name, environment.pop(BOM + name))
    password = environment.pop(PASSWORD, "").removesuffix("\r").removeprefix(BOM)
    file = unwrap(environment.pop(PASSWORD_FILE, ""))
    allow_none = unwrap(environment.pop(ALLOW_NONE, "")).lower()
    if unwrap(environment.pop(DEBUG, "")).lower() in YES:
        environment.setdefault(LOG_LEVEL, "debug")
    if file:
        if password:
            raise BadVariable(f"{PASSWORD} and {PASSWORD_FILE} are both set; set only one of them")
        try:
            password = read_password_file(file)
        except ValueError as error:
            raise BadVariable(f"{PASSWORD_FILE}: {error}") from error
    if any("\ud800" <= letter <= "\udfff" for letter in password):
        raise BadVariable(f"{PASSWORD} is not UTF-8; save the environment file in that encoding")
    if allow_none not in YES | NO | {""}:
        raise BadVariable(f"{ALLOW_NONE} is {allow_none!r}; it must be yes or no")
    if allow_none in NO and not password:
        raise BadVariable(f"{ALLOW_NONE} does not allow starting without authentication: set {PASSWORD}")
    return password


def set_defaults(arguments: Sequence[str], environment: MutableMapping[str, str]) -> None:
    """Set an environment variable for each of the `DEFAULTS` that no flag or variable overrides."""
    environment.update(missing_defaults(arguments, environment))


def missing_defaults(arguments: Sequence[str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the defaults that no flag or variable overrides, by variable name."""
    flags = {argument.lstrip("-").partition("=")[0] for argument in arguments}
    if "config-file" in flags or environment.get("ETCD_CONFIG_FILE"):
        return {}  # with a config file, the server would ignore the variables and warn
    defaults = {variable_of(name): value for name, value in DEFAULTS.items() if name not in flags}
    return {variable: value for variable, value in defaults.items() if not environment.get(variable)}


def exec_program(program: str, arguments: Sequence[str]) -> int:
    """Replace this process with another program."""
    found = shutil.which(program)
    if found is None:
        sys.stderr.write(f"{program}: not found\n")
        return EXIT_NOT_FOUND
    os.execv(found, [program, *arguments])
    raise AssertionError("execv does not return")


if __name__ == "__main__":
    raise SystemExit(main())
