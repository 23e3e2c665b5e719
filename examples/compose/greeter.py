"""A web service that reads its configuration from the cluster, and registers its address there."""

import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from etcdpy.client import Client, prefix

PORT = 8080


def main() -> None:
    with Client.from_env() as client, client.view(prefix("greeter/config/")) as config:

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response(200)
                self.send_header("Content-Type", "text/plain; charset=utf-8")
                self.end_headers()
                # The view is a local copy that follows each change, so this also works during an outage.
                self.wfile.write(config.get("greeter/config/greeting", b"Hello") + b"\n")

        with (
            ThreadingHTTPServer(("", PORT), Handler) as server,
            client.register("greeter/instances", f"{socket.gethostname()}:{PORT}"),
        ):
            server.serve_forever()


if __name__ == "__main__":
    main()
