"""Completes the error of a failed start with the advice that fits this member."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.config.logs.logger import error_text
from etcdpy.raft.errors import MalformedMessage
from etcdpy.server.base.extension import CorruptExtension
from etcdpy.server.startup.advice import with_archive, with_database_reminder, with_way_out
from etcdpy.server.startup.bootstrap import layout
from etcdpy.state.auth import CorruptAuth
from etcdpy.state.cluster.membership import CorruptMembership
from etcdpy.storage.backend import BackendCorrupt

if TYPE_CHECKING:
    from etcdpy.config.settings import Config

# The startup errors that are caused by damaged data, so that every later start fails too.
_DAMAGED_DATA: Final = (BackendCorrupt, MalformedMessage, CorruptMembership, CorruptExtension, CorruptAuth)


def start_error_text(error: Exception, config: Config) -> str:
    text = error_text(error)
    if isinstance(error, _DAMAGED_DATA):
        text = with_way_out(text, config.data_dir, config.wal_dir)
    return with_database_reminder(with_archive(text, config.backup_url), layout(config).backend)
