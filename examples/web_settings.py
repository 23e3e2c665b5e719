"""A web application whose settings change while it runs.

    python examples/web_settings.py 8000
    etcdpyctl put shop/settings/greeting '"Good morning"'
    curl localhost:8000

It is a WSGI application, so it also runs as `gunicorn --chdir examples 'web_settings:create_app()'`.
"""

import json
import sys
from typing import TYPE_CHECKING
from wsgiref.simple_server import make_server

from etcdpy.client import Client, prefix

if TYPE_CHECKING:
    from collections.abc import Iterable
    from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment


def create_app() -> WSGIApplication:
    """Load the settings, and return an application that always uses the newest ones."""
    client = Client.from_env().namespace("shop/settings/")
    # After a typo, the last good value stays. If there has been none, reading that setting raises.
    settings = client.view(prefix(""), decode=json.loads, keep_last_good=True)

    def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        # This reads local memory, also while the cluster is away. One request sees one revision.
        now = settings.snapshot()
        answer = {
            "text": f"{now.get('greeting', 'Hello')}, {now.get('audience', 'world')}",
            "invalid_settings": [key.decode() for key in now.errors],
            "is_up_to_date": settings.is_connected,
        }
        start_response("200 OK", [("Content-Type", "application/json")])
        return [json.dumps(answer).encode()]

    return application


if __name__ == "__main__":
    port = int(sys.argv[1]) if len(sys.argv) > 1 else 8000
    with make_server("127.0.0.1", port, create_app()) as server:
        print(f"serving on http://127.0.0.1:{server.server_port}", flush=True)
        server.serve_forever()
