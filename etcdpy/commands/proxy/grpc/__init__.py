"""The implementation of `etcdpy grpc-proxy`, which acts as a server to clients and a client to members.

server          assembles the methods, HTTP endpoints and listeners; read it first
forwarding      sends most RPCs to the cluster unchanged; `read_cache` caches serializable reads
read_sizes      reserves memory for the responses to reads
renewals        the LeaseKeepAlive method
cluster         the connection to the members, which carries each client's token
client_watches  the Watch service: the watches on one client's stream
watches         coalesces watches on the same range into one cluster watch
cluster_stream  a watch stream to the cluster, which many clients share
account_polls   ends watches that have lost their permission, if the members do not
rounds          decides when the received events are sent to the clients
watch_events    encodes the events of a response once for all clients
namespace       adds the `--namespace` prefix to keys in requests and strips it from responses
members         registers the proxy, and lists proxies in MemberList
probes          health and metrics endpoints

Besides its cache, this proxy differs from etcd's as follows:

- Errors keep their status codes, where etcd's proxy mostly returns UNKNOWN.
- Progress requests, chosen watch ids, fragments, RangeStream, the promotion of learners, the JSON gateway,
  `/version` and a Txn with an empty operation work as on a member.
- It splits large watch responses itself, because etcd can need minutes for that.
- The header of a watch response with events has the last event's revision, not the cluster's.
- `--experimental-enable-grpc-logging` omits the content of requests, which can include passwords.
"""
