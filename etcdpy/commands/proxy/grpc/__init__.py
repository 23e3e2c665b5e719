"""The implementation of `etcdpy grpc-proxy`, which acts as a server to clients and a client to members.

`forwarding` sends most RPCs to the cluster unchanged. `watches` coalesces watches on the same range.
`namespace` adds the `--namespace` prefix to keys in requests and strips it from responses.
"""
