"""With `--identity=-`, standard input has a private key, which must never be sent as a password."""

import pytest

from etcdpy.commands.ctl.client import read_credentials
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.options import Options


def test_the_password_is_not_read_from_the_input_that_has_the_key():
    values = {"user": "alice", "password": "", "identity": ("key.txt", "-")}
    with pytest.raises(CommandError, match="--identity=- cannot ask for a password"):
        read_credentials(Options(values, frozenset({"user", "identity"})))
