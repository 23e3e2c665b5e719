"""etcdpy: an etcd-compatible Raft key-value server in Python.

Programs use `client`, `embed` and `testing`. The parts, from the top; each imports only those below it:

    commands            etcdpy, etcdpyctl, etcdpyutl and the proxies
    testing             pytest fixtures, clusters of processes, network faults
    tools               the logic of `apply`, `rollback`, `cp`, `history`, `kube` and `auth apply`
    embed               the public names that run a member inside a program
    lifecycle           builds a member from the parts below, starts it and stops it
    operations          what a member can run without: backup, --join, doctor, console, tracing
    api, client         the client port and the peer port; the client library
    server, net         the member, which proposes and applies log entries; HTTP and TLS
    config              flags, logging, process setup
    state               what all members agree on: keys, leases, users, members
    raft, storage       consensus; the write-ahead log and LMDB
    proto               protobuf messages and codecs
    foundation          what the standard library lacks

`docs/design.md` is a tour of how they work together.
"""

from etcdpy.foundation.compilation import prefer_sources, wants_sources
from etcdpy.proto.version import __version__

if wants_sources():
    prefer_sources(__path__[0])

__all__ = ["__version__"]
