"""The protobuf messages for etcd's API, log entries and files, and the codecs that bypass them.

    *_pb2       messages, generated from `protos/` by `protos/generate.py`; do not edit them
    wire        custom protobuf code: primitives, and codecs for hot paths and unusual encodings
    pool        our descriptor pool, which is not shared with other etcd clients in the process
    entry_ids   the request id in a log entry
    names       user, role and member names that are not valid UTF-8
    version     our version, and the etcd version that members report
    unprocessed the trailer of a failed RPC that has had no effect
    load        the limits and the tables of `etcdpyctl top`
    sizes       byte sizes as etcd's programs print them

Field numbers are shared with etcd members, clients and stored data, so they never change. Use the generated
messages unless they are too slow or too strict. A codec in `wire` must give the same result as the generated
message for every input that both accept, and tests compare the two.

Start with `protos/etcdpy/proto/rpc.proto` for the API, or with `wire/__init__.py` for the codecs.
"""
