"""The rules for etcdctl's connection flags and variables, shared by `etcdpyctl` and `Client.from_env`.

This module avoids heavy imports, so that a command line can be parsed before the gRPC library is loaded.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from etcdpy.foundation.paths import read_small_file
from etcdpy.foundation.text_input import QUOTES, bare_value
lazy from etcdpy.client.settings import Tls

VARIABLE_PREFIX: Final = "ETCDCTL_"
# The same minimum as in etcd's client, because servers close connections that ping too often.
KEEPALIVE_TIME_S_MIN: Final = 10.0


@dataclass(frozen=True, slots=True)
class TlsOptions:
    """etcdctl's TLS options: client certificate, trusted CAs and verification."""

    cert: str = ""
    key: str = ""
    cacert: str = ""
    server_name: str = ""
    insecure_transport: bool = True
    skip_verify: bool = False

    @classmethod
    def from_flags(cls, text: Callable[[str], str], is_set: Callable[[str], bool]) -> TlsOptions:
        """Return the options, given functions that return the value of a flag or of its variable."""
        return cls(
            cert=text("cert"),
            key=text("key"),
            cacert=text("cacert"),
            server_name="" if is_set("insecure-discovery") else text("discovery-srv"),
            insecure_transport=is_set("insecure-transport"),
            skip_verify=is_set("insecure-skip-tls-verify"),
        )

    def load(self) -> Tls | None:
        """Read the files and return the TLS settings, or None for plain TCP. Raises OSError, ValueError."""
        if bool(self.cert) != bool(self.key):
            raise ValueError(f"KeyFile and CertFile must both be present[key: {self.key}, cert: {self.cert}]")
        paths = (self.cert, self.key, self.cacert)
        if not any(paths) and self.insecure_transport and not self.server_name and not self.skip_verify:
            return None
        cert, key, ca = (_source(path) if path else None for path in paths)
        tls = Tls(
            ca=ca, cert=cert, key=key, server_name=self.server_name or None, verify=not self.skip_verify
        )
        tls.load()
        return tls


def variable_name(flag: str) -> str:
    """Return the environment variable of a flag: `ETCDCTL_DIAL_TIMEOUT` for `dial-timeout`."""
    return VARIABLE_PREFIX + flag.upper().replace("-", "_")


def variable_value(flag: str, text: str) -> str:
    """Return a variable's value like `bare_value`, but a password exactly as it is. Raises ValueError."""
    if text != "\r" and (flag == "password" or (flag == "user" and ":" in text and text[0] not in QUOTES)):
        return text
    # The items of a list may be in quotes.
    return text.strip() if flag == "endpoints" else bare_value(variable_name(flag), text)


def split_user(user: str, password: str) -> tuple[str, str | None]:
    """Return the user name and password from `--user` and `--password`. A missing password is None."""
    if password:
        return user, password
    name, colon, rest = user.partition(":")
    return name, rest if colon else None


def _source(path: str) -> str | bytes:
    """Return the contents of a pipe. For a regular file, return its path so that it can be reloaded."""
    try:
        with open(path, "rb") as file:
            return path if file.seekable() else read_small_file(file)
    except OSError as error:
        raise type(error)(f"open {path}: {(error.strerror or '').lower()}") from error
