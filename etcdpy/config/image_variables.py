"""The variables that other etcd images have introduced. They have no flags.

ETCD_ROOT_PASSWORD, ETCD_ROOT_PASSWORD_FILE
    the root password, which enables authentication in any cluster that has never had it
ALLOW_NONE_AUTHENTICATION
    `no` serves only a cluster that has a login; `yes` allows an empty password, or none in the image
BITNAMI_DEBUG
    `true` makes `debug` the default log level
"""

from collections.abc import Iterator, Mapping, MutableMapping

from etcdpy.config.unmet import ROOT_PASSWORD, Request
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.similar_names import closest_name
from etcdpy.foundation.text_input import BOM, QUOTES, bare_value, read_password_file
from etcdpy.state.auth.passwords import PASSWORD_BYTES_MAX

PASSWORD = "ETCD_ROOT_PASSWORD"
PASSWORD_FILE = "ETCD_ROOT_PASSWORD_FILE"
ALLOW_NONE = "ALLOW_NONE_AUTHENTICATION"
AUTH_VARIABLES = (PASSWORD, PASSWORD_FILE, ALLOW_NONE)
DEBUG = "BITNAMI_DEBUG"
YES = frozenset(("yes", "true", "1"))
NO = frozenset(("no", "false", "0"))
WRAPPED_PASSWORD = "the root password has {}, and logins must match that"
# The names of other programs have no common prefix, and `ALLOW_BASIC_AUTHENTICATION` must not match.
_SIMILARITY_MIN = 0.9
NO_OPEN_STORE = Request(
    (ROOT_PASSWORD,),
    f"{ALLOW_NONE} is no, but there is no root password",
    f"set {PASSWORD}, or {ALLOW_NONE}=yes",
    is_shared=True,
)


def take_auth_variables(environment: MutableMapping[str, str]) -> dict[str, str]:
    """Remove `AUTH_VARIABLES` from the environment, and return those that are set.

    The password must not stay in the environment, and etcdpy would warn about unknown variables.
    """
    variables = {name: environment.pop(name) for name in AUTH_VARIABLES if name in environment}
    if not variables.get(ALLOW_NONE, "").strip():
        variables.pop(ALLOW_NONE, None)
    return variables


def allows_open(variables: Mapping[str, str]) -> bool:
    """Return whether `ALLOW_NONE` is yes. Raises ConfigError if it is invalid."""
    word = variables.get(ALLOW_NONE, "no").strip().lower()
    if word not in YES | NO:
        raise ConfigError(f"{ALLOW_NONE} is {word!r}; it must be yes or no, without quotes")
    return word in YES


def misspelt_demands(environment: Mapping[str, str]) -> Iterator[Request]:
    """Yield a request for a login for each near miss of `ALLOW_NONE` that is `no`.

    One that is `yes` does no harm, because the default is never more open.
    """
    for variable, text in environment.items():
        name = variable.upper().removeprefix("ETCDPY_").removeprefix("ETCD_")
        is_demand = text.strip().strip(QUOTES).lower() in NO and ("ALLOW" in name or "NONE" in name)
        if is_demand and closest_name(name, (ALLOW_NONE, "ALLOW_NONE_AUTH"), _SIMILARITY_MIN):
            hint = f"did you mean {ALLOW_NONE}? Then also set {PASSWORD}. Otherwise unset it"
            yield Request((ROOT_PASSWORD,), f"{variable} is not a known variable", hint, is_shared=True)


def read_root_password(variables: Mapping[str, str]) -> tuple[str, tuple[Request, ...]]:
    """Return the root password from the result of `take_auth_variables`, or "" and the request for one.

    An unusable password is no error yet, because a cluster that has a login does not need it.
    """
    try:
        password = _read_password(variables)
    except ValueError as error:
        cause = str(error)
    else:
        if password or not variables:
            return password, ()
        cause = next((f"{name} is empty" for name in (PASSWORD, PASSWORD_FILE) if name in variables), "")
    is_missing = not cause or cause.endswith(" is empty")
    if is_missing and allows_open(variables):
        return "", ()
    other = f"set {ALLOW_NONE}=yes" if is_missing else "unset its variable"
    hint = f"correct the root password, or {other} to serve without a login"
    return "", (Request((ROOT_PASSWORD,), cause, hint) if cause else NO_OPEN_STORE,)


def _read_password(variables: Mapping[str, str]) -> str:
    password = variables.get(PASSWORD, "").removesuffix("\r")
    if "\rETCD_" in password:
        raise ValueError(f"{PASSWORD} contains further variables, because its file lacks LF line ends")
    if not password.strip().strip(BOM + QUOTES):
        password = ""
    if file := variables.get(PASSWORD_FILE, "").strip():
        if password:
            raise ValueError(f"{PASSWORD} and {PASSWORD_FILE} are both set")
        try:
            password = read_password_file(bare_value(PASSWORD_FILE, file))
        except ValueError as error:
            raise ValueError(f"{PASSWORD_FILE}: {error}") from error
    check_password(password)
    return password


def check_password(password: str) -> None:
    """Raise ConfigError if root could not have this password."""
    if any("\ud800" <= letter <= "\udfff" for letter in password):
        raise ConfigError("the root password is not UTF-8")
    if len(password.encode()) > PASSWORD_BYTES_MAX:
        raise ConfigError(f"the root password is longer than {PASSWORD_BYTES_MAX} bytes")


def wants_debug(environment: Mapping[str, str]) -> bool:
    return environment.get(DEBUG, "").strip().lower() in YES
