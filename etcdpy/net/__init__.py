"""Network protocols. They know nothing about keys, Raft or the member.

    http2               the server side of HTTP/2, as a state machine: bytes in, events and bytes out
    http1               an HTTP/1.1 server and client on asyncio, and WebSocket
    tls                 certificate files, their verification by Go's rules, and TLS contexts
    connection_memory   the memory budget of a port's connections
    dialing             outgoing TCP connections, which try all addresses of a name
    hang_ups            how long a connection's data has waited, and whether its client has given up
    name_lookups        DNS lookups that cannot delay each other
    revoked_connections closes the open connections whose certificates are revoked
    srv_records         SRV records in DNS
    tasks               starts and cancels the background tasks of an object
    web_proxy           connections through the proxy in `HTTPS_PROXY`

Every buffer, queue and wait that the other end can influence has a named limit; see the two `limits.py`.
`http2` uses no socket and no clock, so tests can replay any sequence of events.

Start with `http2/engine.py`, `http1/server.py` or `tls/contexts.py`.
"""
