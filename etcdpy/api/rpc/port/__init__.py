"""The client port: listeners, TLS, protocol detection, connections and their limits.

member_port         which services and HTTP routes a member serves (read this first)
listeners           binds the listen URLs, and derives the limits from the flags
port                the registry of connections; limits on their number and memory
connection          one connection: HTTP/2 or HTTP/1.1, reads and flushes
http2_calls         gRPC over HTTP/2: the calls of one connection
http2_call          one of those calls: its messages and its response
trailers            the status of a failed call
http2_requests      other HTTP requests over HTTP/2
floods              how slowly a connection is read that sends many resets or pings
abandoned_calls     calls that have ended before their work
redirection         how a refused call gets to another member
tls, tls_transport  the TLS context and the client's common name; connections and their records
tls_handshakes      the thread for handshakes, and the buffers that it shares with the event loop
scheme_detection    http:// and https:// on one address
timer_wheel         the deadlines of RPCs
overload_report     log lines and metrics about throttled and disconnected clients
"""
