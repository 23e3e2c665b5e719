"""A server-side HTTP/2 engine without sockets, clock or event loop (RFC 9113 and RFC 7541).

How to use it
-------------

There is one `Engine` per connection. The caller owns the transport and the clock::

    engine = Engine(handler, Limits(...), now=loop.time())
    transport.write(engine.data_to_send())  # our SETTINGS

    def data_received(data):  # chunks of any size, the preface included
        engine.receive_data(data, loop.time())  # calls the handler; never raises for errors of the peer
        flush()  # with `frames_max`: call it again later, with b"", while `engine.has_more`

    def flush():  # after receive_data, after tick, after responses sent from elsewhere
        transport.write(engine.data_to_send())  # at most about Limits.write_bytes of DATA
        if engine.closed or engine.drained:
            transport.close()
        elif engine.has_output:
            loop.call_soon(flush)  # more is queued; serve other connections in between

    pause_writing   -> engine.pause_writing()
    resume_writing  -> engine.resume_writing(), flush()
    connection_lost -> engine.connection_lost()
    every second    -> engine.tick(loop.time()), flush()

Callbacks
---------

`Handler` defines them: ``on_headers``, ``on_request``, ``on_data``, ``on_trailers``, ``on_reset`` and
``on_writable``. A callback may call every sending method and must not raise.

`RequestHeaders` has ``method scheme authority path fields content_length get(name)`` and ``memo``, where the
application can cache values derived from the headers. Identical requests of a client share one
`RequestHeaders` object.

Methods for the application
---------------------------

- ``prepare_headers(pairs) -> PreparedHeaders``: encode headers once for all streams of all connections.
- ``engine.send_response(id, prepared, bytes, prepared)``: headers, one message, trailers; the fast
  path.
- ``engine.send_headers(id, prepared or pairs, end_stream=False)``: with end_stream also trailers, which are
  sent after the data queued before them.
- ``engine.send_data(id, bytes or [bytes, ...], end_stream=False)``: the parts are not copied.
- ``engine.send_many_parts(id, head, parts, size)``: for thousands of small parts.
- ``engine.reset_stream(id, code)``: end a stream early; ``on_reset`` is not called.
- ``engine.pending_bytes(id)``, ``engine.queued_bytes``: bytes queued but not yet written.
- ``engine.is_open(id)``: whether anything can still be sent on a stream.
- ``engine.pause_reading(id)``, ``engine.resume_reading(id)``: apply and release backpressure on one stream.
- ``engine.expect(id, size)``, ``engine.set_first_window(size)``: control how much the peer may send.
- ``engine.shutdown(now)``, then ``engine.drained``: graceful shutdown. ``engine.close(code, reason)``:
  immediate close.
- ``engine.closed``, ``engine.fault``, ``engine.open_streams``: the state of the connection.

Sending methods return False if the stream is closed. A response that ends before its request resets the
stream with NO_ERROR. WINDOW_UPDATE is queued before the handler is called; a handler that cannot keep up
calls ``pause_reading``. If a stream queues more than ``Limits.writable_bytes``, ``on_writable`` is called
once the queue has drained to that size. The engine does not limit its queues; the application must, using
a `QueueMemory` that all connections share.

Modules: `engine` (receiving) and `sender` (sending), `frames` (layout), `huffman` and `hpack` (compression),
`headers` (validation), `request_cache` (repeated requests), `stream_states`, `keepalive` (PING), `limits`,
`receive_windows`, `queue_memory`, `stalls` (peers that do not read).
"""

from etcdpy.net.http2.engine import Engine
from etcdpy.net.http2.errors import ConnectionFault, ErrorCode, StreamFault
from etcdpy.net.http2.frames import PREFACE
from etcdpy.net.http2.handler import Handler
from etcdpy.net.http2.headers import HeaderList, PreparedHeaders, RequestHeaders
from etcdpy.net.http2.hpack import prepare_headers
from etcdpy.net.http2.limits import Limits
from etcdpy.net.http2.queue_memory import QueueMemory

__all__ = [
    "Engine",
    "Handler",
    "Limits",
    "QueueMemory",
    "RequestHeaders",
    "PreparedHeaders",
    "HeaderList",
    "prepare_headers",
    "ErrorCode",
    "ConnectionFault",
    "StreamFault",
    "PREFACE",
]
