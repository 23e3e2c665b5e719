"""The errors that damaged files or disk failures cause. Any other one is a bug, and prints a traceback."""

from typing import Final

from google.protobuf.message import DecodeError

from etcdpy.raft.errors import RaftError
from etcdpy.server.startup.bootstrap import DataDirectoryError
from etcdpy.state.cluster.bootstrap import BootstrapError
from etcdpy.state.cluster.membership import CorruptMembership
from etcdpy.state.mvcc import CorruptStore
from etcdpy.storage import bolt, wal
from etcdpy.storage.backend import BackendError

FILE_ERRORS: Final = (
    bolt.BoltError,
    wal.WalError,
    BackendError,
    CorruptStore,
    CorruptMembership,
    BootstrapError,
    DataDirectoryError,
    RaftError,
    DecodeError,
    ValueError,
)
