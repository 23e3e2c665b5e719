"""The variables that other etcd images have introduced. They have no flags.

    ETCD_ROOT_PASSWORD, ETCD_ROOT_PASSWORD_FILE
        the root password; a new cluster starts with authentication enabled
    ALLOW_NONE_AUTHENTICATION
        if `no`, refuse to create a cluster without a root password, because everyone would have full access
    BITNAMI_DEBUG
        `true` makes `debug` the default log level

The image's entry point applies the first three to existing clusters too. Elsewhere, releases before 0.6.0
ignored them, so a forgotten variable must neither stop an existing cluster nor lock its clients out.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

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


class BadVariable(Exception):
    """An environment variable is invalid. The message names the variable and the reason."""


def take_root_password(environment: MutableMapping[str, str]) -> str:
    """Return the root password or "", and remove `AUTH_VARIABLES` from the environment.

    The password must not stay in the environment, and etcdpy would warn about unknown variables.

    Raises:
        BadVariable: the password cannot be read, or is required and missing.
    """
    for name in AUTH_VARIABLES:
        marked = as_argument(BOM + name)
        if marked in environment:  # ignoring such a variable would start a cluster without authentication
            environment.setdefault(name, environment.pop(marked))
    password = typed_text(environment.pop(PASSWORD, "")).removesuffix("\r").removeprefix(BOM)
    file = unwrap(environment.pop(PASSWORD_FILE, ""))
    allow_none = unwrap(environment.pop(ALLOW_NONE, "")).lower()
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


def empty_password_warnings(environment: Mapping[str, str]) -> list[str]:
    """Return warnings about `AUTH_VARIABLES` that are set but empty, a common accident with templates."""
    values = {name.removeprefix(BOM): value.removesuffix("\r") for name, value in environment.items()}
    has_password = values.get(PASSWORD, "").removeprefix(BOM) or unwrap(values.get(PASSWORD_FILE, ""))
    if has_password or unwrap(values.get(ALLOW_NONE, "")).lower() in YES:
        return []
    return [
        f"{name} is empty, so a new cluster has no authentication; {ALLOW_NONE}=no refuses such a start"
        for name in AUTH_VARIABLES
        if name in values and not unwrap(values[name].removeprefix(BOM))
    ]


def wants_debug(environment: Mapping[str, str]) -> bool:
    return unwrap(environment.get(DEBUG, "")).lower() in YES
