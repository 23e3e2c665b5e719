"""Keeps an `Application` running beside a page's script: `python application.py ENDPOINTS`.

Each line of the input is one of `commands`, and gets the response `ok`.
"""

import sys
from pathlib import Path

if __name__ == "__main__":
    sys.path[:] = [*sys.path[1:], str(Path(__file__).parents[2])]  # the installed etcdpy comes first
    from etcdpy.client.environment import read_settings
    from tests.support.application import Application, Load

    login = read_settings({})  # from etcdctl's variables
    with Application(sys.argv[1], user=login.user, password=login.password, tls=login.tls) as application:
        load = Load(application.client)
        commands = {
            "write": application.write,
            "check": application.check,
            "load": load.start,
            "verify": load.stop_and_verify,
            "kept": load.check_kept,
        }
        for line in sys.stdin:
            commands[line.strip()]()
            sys.stdout.write("ok\n")
            sys.stdout.flush()
