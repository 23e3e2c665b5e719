"""The variables that other etcd images have introduced. They have no flags.

ETCD_ROOT_PASSWORD, ETCD_ROOT_PASSWORD_FILE
    the root password, which enables authentication in any cluster that has never had it
ALLOW_NONE_AUTHENTICATION
    `no` refuses a start without a root password; `yes` lets the image serve a new volume without one
BITNAMI_DEBUG
    `true` makes `debug` the default log level
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.text_input import BOM, as_argument, read_password_file, typed_text, unwrap

if TYPE_CHECKING:
    from collections.abc import Mapping, MutableMapping

PASSWORD = "ETCD_ROOT_PASSWORD"
PASSWORD_FILE = "ETCD_ROOT_PASSWORD_FILE"
ALLOW_NONE = "ALLOW_NONE_AUTHENTICATION"
AUTH_VARIABLES = (PASSWORD, PASSWORD_FILE, ALLOW_NONE)
DEBUG = "BITNAMI_DEBUG"
YES = frozenset(("yes", "true", "1"))
NO = frozenset(("no", "false", "0"))
WRAPPED_PASSWORD = "the quotes or spaces around the root password are part of it"


def take_auth_variables(environment: MutableMapping[str, str]) -> dict[str, str]:
    """Remove `AUTH_VARIABLES` from the environment, and return those that are set.

    The password must not stay in the environment, and etcdpy would warn about unknown variables.
    """
    variables = {}
    for name in AUTH_VARIABLES:
        # Ignoring a name that follows a file's byte order mark would leave the cluster open.
        for written in (as_argument(BOM + name), name):
            if written in environment:
                variables[name] = environment.pop(written)
    if not unwrap(variables.get(ALLOW_NONE, "")):
        variables.pop(ALLOW_NONE, None)
    return variables


def read_root_password(variables: Mapping[str, str]) -> str:
    """Return the root password from the result of `take_auth_variables`, or "" if none is wanted.

    Raises:
        ConfigError: the password is empty, cannot be read, or is required and missing.
    """
    password = typed_text(variables.get(PASSWORD, "")).removesuffix("\r").removeprefix(BOM)
    if not unwrap(password):
        password = ""
    if file := unwrap(variables.get(PASSWORD_FILE, "")):
        if password:
            raise ConfigError(f"{PASSWORD} and {PASSWORD_FILE} are both set; set only one of them")
        try:
            password = read_password_file(file)
        except ValueError as error:
            raise ConfigError(f"{PASSWORD_FILE}: {error}") from error
    for name in (PASSWORD, PASSWORD_FILE):
        if name in variables and not password:
            raise ConfigError(f"{name} is empty; set it, or unset it to run without authentication")
    if any("\ud800" <= letter <= "\udfff" for letter in password):
        raise ConfigError(f"{PASSWORD} is not UTF-8; save the environment file in that encoding")
    allow_none = unwrap(variables.get(ALLOW_NONE, "yes")).lower()
    if allow_none not in YES | NO:
        raise ConfigError(f"{ALLOW_NONE} is {allow_none!r}; it must be yes or no")
    if allow_none in NO and not password:
        raise ConfigError(f"{ALLOW_NONE} does not allow starting without authentication: set {PASSWORD}")
    return password


def wants_debug(environment: Mapping[str, str]) -> bool:
    return unwrap(environment.get(DEBUG, "")).lower() in YES
