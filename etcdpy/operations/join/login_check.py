"""Checks whether the cluster would accept a running member's login for `--join`.

A member needs that login only after it has lost its data. A stale password would otherwise show only then.
"""

import asyncio
from typing import Final

from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.deployment import own_deployment
from etcdpy.foundation.text_input import read_password_file
from etcdpy.state.auth import AuthError, passwords
from etcdpy.state.auth.store import ROOT
lazy from etcdpy.config.settings import Config
lazy from etcdpy.server.member.member import Member

CHECK_INTERVAL_S: Final = 2.0


def read_join_password(config: Config, root_password: str) -> str:
    """Return the password for `--join`, or an empty text. Raises ConfigError."""
    password = config.join_password
    if config.join_password_file:
        try:
            password = read_password_file(config.join_password_file)
        except ValueError as error:
            raise ConfigError(f"--join-password-file: {error}") from error
    return password or (root_password if config.join_user in ("", ROOT) else "")


class LoginCheck:
    """Compares the password for `--join` with the stored hash, whenever the hash has changed.

    Attributes:
        is_refused: the result of the last comparison.
    """

    def __init__(self, member: Member, root_password: str) -> None:
        self._member = member
        self._root_password = root_password
        self._compared = ("", b"")
        self._comparison: asyncio.Future[bool] | None = None
        self.is_refused = False

    def check(self) -> None:
        config = self._member.config
        auth = self._member.state.auth
        has_login = config.join_user or config.join_password or config.join_password_file
        has_certificate = config.join_cert or config.client_cert_file or config.cert_file
        if not auth.is_enabled or (config.client_cert_auth and has_certificate and not has_login):
            self._compared = ("", b"")
            self.is_refused = False
            return
        try:
            stored = auth.password_hash_of(config.join_user or ROOT)
            # The operator may correct the password's file, so it is read again while it is refused.
            if self._comparison is not None or (stored == self._compared[1] and not self.is_refused):
                return
            password = read_join_password(config, self._root_password)
        except AuthError, ConfigError:
            return
        if (password, stored) == self._compared:
            return
        self._compared = (password, stored)
        if password:
            loop = asyncio.get_running_loop()
            self._comparison = loop.run_in_executor(None, passwords.password_matches, password, stored)
            self._comparison.add_done_callback(self._finish)
        else:
            # On a host, the operator starts a replacement by hand, and can add the password then.
            self.is_refused = own_deployment() is not None

    def _finish(self, comparison: asyncio.Future[bool]) -> None:
        self._comparison = None
        if not comparison.cancelled():
            self.is_refused = not comparison.result()
