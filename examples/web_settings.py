"""A web application whose settings change while it runs.

    python examples/web_settings.py 8000
    etcdpyctl put shop/web.yaml 'greeting: Good morning'
    curl localhost:8000

It is a WSGI application, so it also runs as `gunicorn --chdir examples 'web_settings:create_app()'`.
"""

import json
import sys
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING
from wsgiref.simple_server import make_server

from etcdpy.client import Client

if TYPE_CHECKING:
    from collections.abc import Iterable
    from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment


@dataclass(frozen=True)
class Greeting:
    """The settings. A document with another name is refused."""

    greeting: str = "Hello"
    audience: str = "world"


def create_app() -> WSGIApplication:
    """Load the settings, and return an application that always uses the newest ones."""
    client = Client.from_env().namespace("shop/")
    # After a typo, the last good settings stay. Without the key, the program starts with the defaults.
    settings = client.config("web.yaml", lambda data: Greeting(**data), default={})

    def application(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        # This reads local memory, also while the cluster is away. One request sees one revision.
        now = settings.value
        answer = {
            "text": f"{now.greeting}, {now.audience}",
            "problems": [asdict(problem) for problem in client.problems()],
        }
        start_response("200 OK", [("Content-Type", "application/json")])
        return [json.dumps(answer).encode()]

    return application


if __name__ == "__main__":
    port = int(sys.argv[1]) if len(sys.argv) > 1 else 8000
    with make_server("127.0.0.1", port, create_app()) as server:
        print(f"serving on http://127.0.0.1:{server.server_port}", flush=True)
        server.serve_forever()
