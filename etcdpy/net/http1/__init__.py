"""HTTP/1.1 server and client, used by the client port, the peer port and requests to peers.

`httptools` parses the bytes; this package adds connections, limits and flow control. A handler is a coroutine
function. It receives a `Request` and returns a `Response`, or None after it has streamed the response itself.
Bodies are never decompressed.
"""
