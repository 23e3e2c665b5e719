"""A small S3 server on loopback that serves files for reading, with latency and outages."""

import contextlib
import http.server
import threading
import time
from bisect import bisect_right
from urllib.parse import parse_qsl, urlsplit

PAGE = 1000


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def do_GET(self):
        server, url = self.server, urlsplit(self.path)
        name, query = url.path.removeprefix("/bucket").strip("/"), dict(parse_qsl(url.query))
        server.requests.append(name)
        status = server.before(name)
        time.sleep(server.latency_s)
        if status:
            self.respond(status, b"<Error><Code>Injected</Code></Error>")
        elif "list-type" in query:
            self.respond(200, f"<ListBucketResult>{self.listing(query)}</ListBucketResult>".encode())
        elif name not in server.files:
            self.respond(404, b"<Error><Code>NoSuchKey</Code></Error>")
        else:
            data = server.files[name]
            first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
            part = data[first : last + 1]
            self.respond(206, part, {"Content-Range": f"bytes {first}-{first + len(part) - 1}/{len(data)}"})

    def listing(self, query):
        files = self.server.files
        if "delimiter" in query:
            folders = {name.partition("/")[0] for name in files if "/" in name}
            return "".join(f"<CommonPrefixes><Prefix>{one}/</Prefix></CommonPrefixes>" for one in folders)
        names = sorted(name for name in files if name.startswith(query.get("prefix", "")))
        names = names[bisect_right(names, query.get("continuation-token", query.get("start-after", ""))) :]
        modified = "<LastModified>2026-01-01T00:00:00Z</LastModified>"
        rows = [
            f"<Contents><Key>{one}</Key><Size>{len(files[one])}</Size>{modified}</Contents>"
            for one in names[:PAGE]
        ]
        if len(names) > PAGE:
            rows.append(f"<NextContinuationToken>{names[PAGE - 1]}</NextContinuationToken>")
        return "".join(rows)

    def respond(self, status, body, headers=()):
        self.send_response(status)
        for name, value in {"ETag": "1", "Content-Length": len(body), **dict(headers)}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_arguments):
        pass


class Server(http.server.ThreadingHTTPServer):
    """`before` is called with the name of each request, and may return the status of an error."""

    request_queue_size, block_on_close = 128, False

    def __init__(self, files, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.files, self.requests, self.latency_s, self.before = files, [], 0.0, lambda _: None
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        scheme = "http" if tls is None else "https"
        self.url = f"s3://bucket?endpoint={scheme}://127.0.0.1:{self.server_port}&region=any"

    def handle_error(self, *_arguments):
        """Ignore the connections that a client has dropped."""


@contextlib.contextmanager
def serving(files, tls=None):
    """Yield a server with files by name. The caller sets made-up keys."""
    with Server(files, tls) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
