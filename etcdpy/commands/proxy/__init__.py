"""The proxies `etcdpy gateway` and `etcdpy grpc-proxy`: processes between clients and a cluster.

`command` parses their command lines. `endpoints` finds the members, on the command line or by DNS.
"""
