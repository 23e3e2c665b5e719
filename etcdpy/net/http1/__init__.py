"""HTTP/1.1 server and client, used by the client port, the peer port and requests to peers.

`httptools` parses the bytes; this package adds connections, limits and flow control. A handler is a coroutine
function. It receives a `Request` and returns a `Response`, or None after it has streamed the response itself.
Bodies are never decompressed.

    server, limits       the set of connections; sizes and timeouts
    connection           one connection: parsing, pipelining, timeouts, closing
    request_heads        validation of the request line and headers
    messages, responses  what handlers use: `Request`, `Body`, `Response`; Go's error pages and redirects
    http1_request        framing of a response: length, chunks, keep-alive
    websocket            the server side of WebSocket
    client               outgoing requests, with a connection pool
    listening            binding and closing of listening sockets, TCP keepalive
"""
