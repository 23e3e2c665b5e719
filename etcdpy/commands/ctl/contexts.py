"""`--context=NAME`: a file of `ETCDCTL_*` variables that replaces the connection settings of the shell.

There is no current context, because hidden state would send a pasted command to the wrong cluster.
"""

import os

from etcdpy.client.contexts import find_context, read_context
from etcdpy.client.etcdctl_settings import VARIABLE_PREFIX, variable_name
from etcdpy.commands.ctl import flags
from etcdpy.foundation.text_input import FileError
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.tools.files.source import file_errors


def load_context(name: str) -> None:
    """Put a context into the environment, so that it also holds for the child of `lock` or `watch`.

    Raises CommandError.
    """
    variables = _read_context(name)
    kept = {*map(variable_name, flags.OUTPUT_NAMES), *flags.OTHER_VARIABLES}
    for variable in list(os.environ):
        if variable.startswith(VARIABLE_PREFIX) and variable not in kept:
            del os.environ[variable]
    os.environ.update(variables)


def _read_context(name: str) -> dict[str, str]:
    try:
        path = find_context(name, "--context")
    except ValueError as error:
        raise CommandError(str(error), EXIT_BAD_ARGUMENTS) from None
    with file_errors(str(path)):
        variables = read_context(path)
        for flag in flags.GLOBAL:
            try:
                if text := variables.get(variable_name(flag.name)):
                    flag.parse(text)
            except ValueError as error:
                raise FileError(None, f"{variable_name(flag.name)}: {error}") from None
    return variables
