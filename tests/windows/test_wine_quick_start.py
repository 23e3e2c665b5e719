"""A member on Windows serves real etcdctl."""

import subprocess

import pytest

from tests.support.programs import reference_program
from tests.windows import wine

pytestmark = [pytest.mark.explore, *wine.MARKS]

SESSION = """
cd "$1"
: | wine etcdpy 2>&1 | cat >log &
until grep -qs 'ready to serve client requests' log; do kill -0 $! || { cat log; exit 1; }; sleep 0.1; done
"$0" --dial-timeout=1m --command-timeout=1m put greeting hello
: | wine etcdpyctl --dial-timeout=1m --command-timeout=1m get greeting 2>&1 | cat
"$0" --dial-timeout=1m --command-timeout=1m get greeting
"""


def test_server_without_flags_serves_etcdctl(tmp_path):
    done = wine.run(
        ["bash", "-c", SESSION, reference_program("etcdctl"), str(tmp_path)], stdout=subprocess.PIPE
    )
    assert done.stdout.decode() == "OK\n" + 2 * "greeting\nhello\n"
