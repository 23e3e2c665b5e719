"""Entry point of the container image: runs `etcdpy`, accepting the conventions of other etcd images.

All settings are `etcdpy` flags or their `ETCD_*` variables. By default, the data is stored in the volume and
clients are served on all addresses. A new volume is served there only with a root password, or if the user
has allowed an open store. A member of `docker-compose.yml` has the defaults of `compose` instead.

Other images expect `etcd` as the first argument, so a leading `etcd` or `etcdpy` is dropped. If the first
argument names another program, that program runs instead.
"""

import os
import shutil
import sys
from collections.abc import Container, Mapping, MutableMapping, Sequence
from functools import partial
from pathlib import Path

from etcdpy.commands import cli
from etcdpy.commands.container import volume_choice
from etcdpy.commands.container.compose import MEMBERS, ComposeMember, take_shell_password
from etcdpy.config.flags import variable_of
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.standard_streams import require_utf8
lazy from etcdpy.config.settings import Config

# These defaults are not set with ENV in the image, because setting both a variable and its flag is an error.
DEFAULTS = {
    "data-dir": str(volume_choice.OWN),
    "listen-client-urls": "http://0.0.0.0:2379",
    "advertise-client-urls": "http://0.0.0.0:2379",
}
SERVER_NAMES = frozenset(("etcd", "etcdpy"))
NEED_NO_DATA = frozenset(("h", "help", "version"))
EXIT_NOT_FOUND = 127


def main(argv: Sequence[str] | None = None) -> int:
    """Run the server, or the program named by the first argument."""
    if argv is None:
        require_utf8()
    take_shell_password(os.environ)
    arguments = list(sys.argv[1:] if argv is None else argv)
    if arguments and not arguments[0].startswith("-"):
        program = arguments.pop(0)
        if Path(program).name not in SERVER_NAMES:
            return exec_program(program, arguments)
    member = None
    defaults = missing_defaults(arguments, os.environ)
    try:
        warnings = find_empty_variables(arguments, os.environ) + choose_volume(arguments, os.environ)
        if MEMBERS in os.environ and runs_member(arguments):
            member = ComposeMember(os.environ, is_check="check-config" in flag_names(arguments))
            warnings += member.drop_join_password(os.environ)
    except (ConfigError, volume_choice.NeedsImport, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return cli.EXIT_BAD_SETTINGS
    for warning in warnings:
        sys.stderr.write(f"warning: {warning}\n")
    if member is not None:
        set_defaults(arguments, os.environ, member.defaults())
        return cli.main(arguments, check=member.prepare)
    set_defaults(arguments, os.environ)
    return cli.main(arguments, check=partial(note_defaults, defaults))


def find_empty_variables(arguments: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """Return warnings about variables that are set but empty, a common accident with templates."""
    return [
        f"{variable} is empty, so the image's default is used: {value}"
        for variable, value in missing_defaults(arguments, environment).items()
        if variable in environment
    ]


def note_defaults(variables: Container[str], config: Config) -> None:
    """Record which flags the image has set, because those are no choice of the user."""
    config.image_defaults = frozenset(name for name in DEFAULTS if variable_of(name) in variables)


def choose_volume(arguments: Sequence[str], environment: MutableMapping[str, str]) -> list[str]:
    """Set the data directory of a member that has none, and return warnings. Raises NeedsImport."""
    variable = variable_of("data-dir")
    if not runs_member(arguments) or variable not in missing_defaults(arguments, environment):
        return []
    directory, warnings = volume_choice.default_data_directory()
    environment[variable] = str(directory)
    return warnings


def runs_member(arguments: Sequence[str]) -> bool:
    is_proxy = bool(arguments) and arguments[0] in cli.SUBCOMMANDS
    return not is_proxy and not NEED_NO_DATA & flag_names(arguments)


def flag_names(arguments: Sequence[str]) -> set[str]:
    return {argument.lstrip("-").partition("=")[0] for argument in arguments if argument.startswith("-")}


def set_defaults(
    arguments: Sequence[str], environment: MutableMapping[str, str], values: Mapping[str, str] = DEFAULTS
) -> None:
    """Set an environment variable for each default value that no flag or variable overrides."""
    environment.update(missing_defaults(arguments, environment, values))


def missing_defaults(
    arguments: Sequence[str], environment: Mapping[str, str], values: Mapping[str, str] = DEFAULTS
) -> dict[str, str]:
    """Return the defaults that no flag or variable overrides, by variable name."""
    flags = flag_names(arguments)
    if "config-file" in flags or environment.get("ETCD_CONFIG_FILE"):
        return {}  # with a config file, the server would ignore the variables and warn
    defaults = {variable_of(name): value for name, value in values.items() if name not in flags}
    return {variable: value for variable, value in defaults.items() if not environment.get(variable)}


def exec_program(program: str, arguments: Sequence[str]) -> int:
    """Replace this process with another program."""
    found = shutil.which(program)
    if found is None:
        sys.stderr.write(f"{program}: not found\n")
        return EXIT_NOT_FOUND
    os.execv(found, [program, *arguments])
    raise AssertionError("execv does not return")
