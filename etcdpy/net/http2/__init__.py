"""A server-side HTTP/2 engine without sockets, clock or event loop (RFC 9113 and RFC 7541).

    engine                  receives frames and enforces the protocol (read this first)
    sender                  queues responses, and applies the peer's settings
    receive_windows         how much the peer may send
    stream_states           which frame may arrive in which state of a stream
    headers, hpack          validation and compression of headers; `request_cache` for repeated requests
    limits                  all sizes and timeouts
    keepalive               rules for PING
    stalls, queue_memory    peers that do not read; the memory of unread responses

There is one `Engine` per connection. The caller owns the transport and the clock::

    engine = Engine(handler, Limits(...), now=loop.time())
    transport.write(engine.sender.data_to_send())  # our SETTINGS

    def data_received(data):  # chunks of any size, the preface included
        engine.receive_data(data, loop.time())  # calls the handler; never raises for errors of the peer
        flush()  # while `engine.has_more`, call it again with b""; wait first if `engine.is_flooded`

    def flush():  # after receive_data, after tick, after responses sent from elsewhere
        transport.write(engine.sender.data_to_send())  # at most about Limits.write_bytes of DATA
        if engine.closed or engine.drained:
            transport.close()
        elif engine.sender.has_output:
            loop.call_soon(flush)  # more is queued; serve other connections in between

    pause_writing   -> engine.sender.pause_writing()
    resume_writing  -> engine.sender.resume_writing(), flush()
    connection_lost -> engine.connection_lost()
    every second    -> engine.tick(loop.time()), flush()
    not reading     -> engine.excuse_pause(seconds), before the next `tick` or `receive_data`

The engine reports events to a `Handler`. The application responds through `engine.sender` (a `Sender`),
and applies backpressure through `engine.windows` (`ReceiveWindows`). WINDOW_UPDATE is queued before the
handler is called, so a handler that cannot keep up calls ``pause_reading``. A response that ends before its
request resets the stream with NO_ERROR.

If a stream queues more than ``Limits.writable_bytes``, ``on_writable`` is called once the queue has drained
to that size. The engine does not limit its queues; the application must, using a `QueueMemory` that all
connections share.
"""

from etcdpy.net.http2.engine import Engine
from etcdpy.net.http2.errors import ErrorCode
from etcdpy.net.http2.frames import PREFACE
from etcdpy.net.http2.headers import PreparedHeaders, RequestHeaders
from etcdpy.net.http2.hpack import prepare_headers
from etcdpy.net.http2.limits import Limits
from etcdpy.net.http2.queue_memory import QueueMemory

__all__ = [
    "Engine",
    "Limits",
    "QueueMemory",
    "RequestHeaders",
    "PreparedHeaders",
    "prepare_headers",
    "ErrorCode",
    "PREFACE",
]
