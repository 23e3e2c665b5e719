"""Builds every `etcdpyctl` command that an output suggests.

A suggested command is pasted later, perhaps into a shell whose variables name another cluster. So it repeats
the connection settings of this run, and names its context, or even the default cluster. It has no password
or token.
"""

import os
from collections.abc import Sequence
from typing import Final

from etcdpy.client.etcdctl_settings import variable_name
from etcdpy.commands.commandline.parser import value_text
from etcdpy.commands.ctl.help_texts import NAME
from etcdpy.foundation.deployment import own_deployment
from etcdpy.foundation.redaction import hide_in_setting
from etcdpy.foundation.systems.shells import SHELL
lazy from etcdpy.operations.invocation.options import Options

_REPEATED_FLAGS: Final = (
    *("context", "endpoints", "discovery-srv", "discovery-srv-name"),
    *("cacert", "cert", "key", "user", "dial-timeout"),
    *("insecure-transport", "insecure-discovery", "insecure-skip-tls-verify", "proxy-from-env"),
)


def ctl_command(options: Options, *words: str, endpoints: Sequence[str] = ()) -> str:
    """Return the shell line that runs `etcdpyctl` with these words on the cluster of this run.

    Args:
        options: those of a client, which include the values of the `ETCDCTL_*` variables.
        words: not quoted.
        endpoints: send the command to these members instead of the endpoints of this run.
    """
    flags = []
    variables = {}
    for name, text in _settings(options, endpoints).items():
        # A flag is an error if its variable is set, so each setting keeps the form that it has in this shell.
        if _is_in_shell(options, name):
            variables[variable_name(name)] = text
        else:
            flags.append(f"--{name}={text}")
    line = SHELL.with_variables(variables, SHELL.command([NAME, *flags, *words]))
    # Only a program that `docker compose exec` or `kubectl exec` has started has no parent in its container.
    # Its user has a shell outside, where the container's names and files do not exist.
    if (deployment := own_deployment()) is not None and os.getppid() == 0:
        run_in = deployment.named(deployment.run_in, os.environ.get("ETCD_NAME", ""))
        return f"{run_in} env {line}" if variables else f"{run_in} {line}"
    return line


def _settings(options: Options, endpoints: Sequence[str]) -> dict[str, str]:
    """Return the text of each connection setting to repeat, by the name of its flag."""
    chosen = {
        name: _text(options, name)
        for name in _REPEATED_FLAGS
        if name in options.given or _is_in_shell(options, name)
    }
    if endpoints:
        # SRV records take precedence over endpoints, and only an empty value overrides their variable.
        if "discovery-srv" in chosen:
            chosen["discovery-srv"] = ""
        chosen.pop("endpoints", None)
        chosen = {"endpoints": ",".join(map(hide_in_setting, endpoints)), **chosen}
    elif not (options.text("discovery-srv") or options.text("context")):
        chosen = {"endpoints": _text(options, "endpoints"), **chosen}
    user, colon, _ = options.text("user").partition(":")
    if colon and "user" in options.given:
        chosen["user"] = user
    elif colon:
        chosen.pop("user", None)  # the name alone would replace the variable that has the password
    return chosen


def _is_in_shell(options: Options, name: str) -> bool:
    """Return whether a flag's variable comes from the user's shell, and not from a context."""
    return variable_name(name) in os.environ and not options.text("context")


def _text(options: Options, name: str) -> str:
    """Return the value of a flag as it is typed, without the passwords in a list of URLs."""
    value = options.values[name]
    return value_text(tuple(map(hide_in_setting, value)) if isinstance(value, tuple) else value)
