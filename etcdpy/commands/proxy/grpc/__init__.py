"""The implementation of `etcdpy grpc-proxy`, which acts as a server to clients and a client to members.

server          assembles the methods, HTTP endpoints and listeners; read it first
forwarding      sends most RPCs to the cluster unchanged; `read_cache` caches serializable reads
cluster         the connection to the members, which carries each client's token
client_watches  the Watch service: the watches on one client's stream
watches         coalesces watches on the same range into one cluster watch
namespace       adds the `--namespace` prefix to keys in requests and strips it from responses
members         registers the proxy, and lists proxies in MemberList
probes          health and metrics endpoints
"""
