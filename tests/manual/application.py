"""Keeps an `Application` running beside a page's script: `python application.py ENDPOINTS`.

Each line of the input asks for `write` or `check`, and gets the response `ok`.
"""

import sys
from pathlib import Path

if __name__ == "__main__":
    sys.path[:] = [*sys.path[1:], str(Path(__file__).parents[2])]  # the installed etcdpy comes first
    from etcdpy.client.environment import read_settings
    from tests.support.application import Application

    login = read_settings({})  # from etcdctl's variables
    with Application(sys.argv[1], user=login.user, password=login.password, tls=login.tls) as application:
        for line in sys.stdin:
            getattr(application, line.strip())()
            sys.stdout.write("ok\n")
            sys.stdout.flush()
