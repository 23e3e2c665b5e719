"""The `/metrics` endpoint: all metrics in the Prometheus text format."""

import zlib
from collections.abc import Callable, Iterable, Iterator

from etcdpy.foundation.metrics import CONTENT_TYPE, Family, exposition, labels
from etcdpy.net.http1.messages import Request, Response

type Source = Callable[[], Iterable[Family]]

# zlib's default level takes four times as long and saves only another 10%.
GZIP_LEVEL = 1
# This `wbits` value makes zlib write the gzip format.
GZIP_WINDOW_BITS = 31


class MetricsEndpoint:
    """The `/metrics` handler, which collects metrics from its sources on every scrape."""

    def __init__(self, sources: Iterable[Source]) -> None:
        self._sources = tuple(sources)
        self._served = 0

    async def handle(self, request: Request) -> Response:
        """Return all metrics. Every HTTP method is accepted, as in etcd."""
        text = exposition(self._collect()).encode()
        self._served += 1
        headers = {}
        if "gzip" in request.headers.get("accept-encoding", ""):
            text = zlib.compress(text, GZIP_LEVEL, wbits=GZIP_WINDOW_BITS)
            headers["Content-Encoding"] = "gzip"
        return Response(200, text, CONTENT_TYPE, headers)

    def _collect(self) -> Iterator[Family]:
        for source in self._sources:
            yield from source()
        name = "promhttp_metric_handler_requests_"
        yield Family.single(name + "in_flight", "gauge", "Current number of scrapes being served.", 1)
        total = Family(name + "total", "counter", "Total number of scrapes by HTTP status code.")
        for code, count in (("200", self._served), ("500", 0), ("503", 0)):
            total.add(count, labels(code=code))
        yield total
