"""Entry point of the container image: runs `etcdpy`, accepting the conventions of other etcd images.

A root password (`config.image_variables`) enables authentication in any cluster without users, not only in a
new one.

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

from etcdpy.commands import cli, container_volume
from etcdpy.commands.commandline.utf8_mode import restart_in_utf8_mode
from etcdpy.config.flags import variable_of
from etcdpy.config.image_variables import (
    ALLOW_NONE,
    PASSWORD,
    WRAPPED_PASSWORD,
    BadVariable,
    empty_password_warnings,
    take_root_password,
)
from etcdpy.foundation.text_input import unwrap

if TYPE_CHECKING:
    from collections.abc import Mapping, MutableMapping, Sequence

# These defaults are not set with ENV in the image, because setting both a variable and its flag is an error.
DEFAULTS = {
    "data-dir": str(container_volume.OWN),
    "listen-client-urls": "http://0.0.0.0:2379",
    "advertise-client-urls": "http://0.0.0.0:2379",
}
SERVER_NAMES = frozenset(("etcd", "etcdpy"))
# Set by docker-compose.yml: names of variables in `.env`. It is also the prefix of those that it has renamed.
DOTENV = "ETCDPY_DOTENV"
NEED_NO_DATA = frozenset(("h", "help", "version"))
EXIT_NOT_FOUND = 127


def main(argv: Sequence[str] | None = None) -> int:
    """Run the server, or the program named by the first argument."""
    if argv is None:
        restart_in_utf8_mode()
    arguments = list(sys.argv[1:] if argv is None else argv)
    if arguments and not arguments[0].startswith("-"):
        program = arguments.pop(0)
        if Path(program).name not in SERVER_NAMES:
            return exec_program(program, arguments)
    warnings = find_empty_variables(arguments, os.environ)
    try:
        password = take_root_password(os.environ)
        warnings += take_dotenv(os.environ, password)
        warnings += choose_volume(arguments, os.environ)
    except (BadVariable, container_volume.NeedsImport) as error:
        sys.stderr.write(f"{error}\n")
        return cli.EXIT_BAD_SETTINGS
    if unwrap(password) != password:
        warnings.append(WRAPPED_PASSWORD)
    for warning in warnings:
        sys.stderr.write(f"warning: {warning}\n")
    set_defaults(arguments, os.environ)
    return cli.main(arguments, root_password=password)


def find_empty_variables(arguments: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """Return warnings about variables that are set but empty, a common accident with templates."""
    return empty_password_warnings(environment) + [
        f"{variable} is empty, so the image's default is used: {value}"
        for variable, value in missing_defaults(arguments, environment).items()
        if variable in environment
    ]


def take_dotenv(environment: MutableMapping[str, str], password: str) -> list[str]:
    """Give the variables from Compose's `.env` their own names back. Return warnings about unused ones.

    Call this after `take_root_password`, with its result. `cli` then applies them only to a new cluster.
    """
    warnings = [
        f"{name} in .env has no effect; set it in docker-compose.override.yml"
        for name in environment.pop(f"{DOTENV}_UNUSED", "").split()
        if name not in environment
    ]
    for name in environment.pop(DOTENV, "").split():
        value = environment.pop(f"{DOTENV}_{name}", "")
        if not password:
            environment[name] = value
        elif name != ALLOW_NONE and (name, value) != (PASSWORD, password):
            warnings.append(f"{name} in .env is not used, because the service sets a root password itself")
    return warnings


def choose_volume(arguments: Sequence[str], environment: MutableMapping[str, str]) -> list[str]:
    """Set the data directory of a member that has none, and return warnings. Raises NeedsImport."""
    variable = variable_of("data-dir")
    is_proxy = bool(arguments) and arguments[0] in cli.SUBCOMMANDS
    if (
        is_proxy
        or NEED_NO_DATA & flag_names(arguments)
        or variable not in missing_defaults(arguments, environment)
    ):
        return []
    directory, warnings = container_volume.default_data_directory()
    environment[variable] = str(directory)
    return warnings


def flag_names(arguments: Sequence[str]) -> set[str]:
    return {argument.lstrip("-").partition("=")[0] for argument in arguments if argument.startswith("-")}


def set_defaults(arguments: Sequence[str], environment: MutableMapping[str, str]) -> None:
    """Set an environment variable for each of the `DEFAULTS` that no flag or variable overrides."""
    environment.update(missing_defaults(arguments, environment))


def missing_defaults(arguments: Sequence[str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the defaults that no flag or variable overrides, by variable name."""
    flags = flag_names(arguments)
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
