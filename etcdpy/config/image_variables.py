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
from etcdpy.foundation.text_input import BOM, QUOTES, bare_value, read_password_file

if TYPE_CHECKING:
    from collections.abc import Mapping, MutableMapping

PASSWORD = "ETCD_ROOT_PASSWORD"
PASSWORD_FILE = "ETCD_ROOT_PASSWORD_FILE"
ALLOW_NONE = "ALLOW_NONE_AUTHENTICATION"
AUTH_VARIABLES = (PASSWORD, PASSWORD_FILE, ALLOW_NONE)
DEBUG = "BITNAMI_DEBUG"
YES = frozenset(("yes", "true", "1"))
NO = frozenset(("no", "false", "0"))
WRAPPED_PASSWORD = "the root password has {}, and logins must match that"


def take_auth_variables(environment: MutableMapping[str, str]) -> dict[str, str]:
    """Remove `AUTH_VARIABLES` from the environment, and return those that are set.

    The password must not stay in the environment, and etcdpy would warn about unknown variables.
    """
    variables = {name: environment.pop(name) for name in AUTH_VARIABLES if name in environment}
    if not variables.get(ALLOW_NONE, "").strip():
        variables.pop(ALLOW_NONE, None)
    return variables


def read_root_password(variables: Mapping[str, str]) -> str:
    """Return the root password from the result of `take_auth_variables`, or "" if none is wanted.

    Raises:
        ConfigError: the password is empty, cannot be read, or is required and missing.
    """
    password = variables.get(PASSWORD, "").removesuffix("\r")
    if not password.strip().strip(BOM + QUOTES):
        password = ""
    if file := variables.get(PASSWORD_FILE, "").strip():
        if password:
            raise ConfigError(f"{PASSWORD} and {PASSWORD_FILE} are both set; set only one of them")
        try:
            password = read_password_file(bare_value(PASSWORD_FILE, file))
        except ValueError as error:
            raise ConfigError(f"{PASSWORD_FILE}: {error}") from error
    for name in (PASSWORD, PASSWORD_FILE):
        if name in variables and not password:
            raise ConfigError(f"{name} is empty; set it, or unset it to run without authentication")
    if any("\ud800" <= letter <= "\udfff" for letter in password):
        raise ConfigError(f"{PASSWORD} is not UTF-8; save the environment file in that encoding")
    allow_none = variables.get(ALLOW_NONE, "yes").strip().lower()
    if allow_none not in YES | NO:
        raise ConfigError(f"{ALLOW_NONE} is {allow_none!r}; it must be yes or no, without quotes")
    if allow_none in NO and not password:
        raise ConfigError(f"{ALLOW_NONE} does not allow starting without authentication: set {PASSWORD}")
    return password


def wants_debug(environment: Mapping[str, str]) -> bool:
    return environment.get(DEBUG, "").strip().lower() in YES
