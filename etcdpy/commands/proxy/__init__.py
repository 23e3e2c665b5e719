"""The proxies `etcdpy gateway` and `etcdpy grpc-proxy`: processes between clients and a cluster.

gateway         flags and startup of the TCP gateway
tcp_forwarding  how the gateway picks a member and copies the bytes
grpc_proxy      flags and startup of the gRPC proxy, which is implemented in `grpc/`
endpoints       finds the members, on the command line or by DNS
pauses          notices that a proxy was paused, so that the requests in its sockets may be old
command         help pages, usage errors and exit codes of both commands
"""
