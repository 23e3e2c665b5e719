"""Completes the error of a failed start with the advice that fits this member."""

from typing import Final

from etcdpy.config.logs.logger import error_text
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.advice import REPLACE
from etcdpy.raft.errors import MalformedMessage
from etcdpy.server.base.extension import CorruptExtension
from etcdpy.server.startup.bootstrap import layout
from etcdpy.state.auth.errors import CorruptAuth
from etcdpy.state.cluster.membership import CorruptMembership
from etcdpy.storage.backend import BackendCorrupt
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.deployment import Deployment, before_host_steps, own_deployment, split_sentences
lazy from etcdpy.server.startup.advice import with_archive, with_database_reminder, with_way_out

# The startup errors that are caused by damaged data, so that every later start fails too.
_DAMAGED_DATA: Final = (BackendCorrupt, MalformedMessage, CorruptMembership, CorruptExtension, CorruptAuth)


def start_error_text(error: Exception, config: Config) -> str:
    text = error_text(error)
    if isinstance(error, ConfigError) and error.hint:
        text += f"; {error.hint}"
    if isinstance(error, _DAMAGED_DATA):
        text = with_way_out(text, config.data_dir, config.wal_dir)
    text = with_database_reminder(with_archive(text, config.backup_url), layout(config).backend)
    deployment = own_deployment()
    return text if deployment is None else _with_steps_of(deployment, text, config.name)


def _with_steps_of(deployment: Deployment, text: str, member: str) -> str:
    """Replace the advice to run `etcdpyutl recover` or to move the data, which works only on a host."""
    if "etcdpyutl recover" not in text and REPLACE not in text:
        return text
    cause, *others = split_sentences(text)
    steps = (
        "If the other members have a quorum, replace this one, which deletes its data: "
        f"`{deployment.replace}`. Otherwise recover the cluster: `{deployment.recover}`"
    )
    if "--go-back" in text:
        steps += f". To undo a recovery, run `{deployment.go_back}`"
    return " ".join([cause, *before_host_steps(others), deployment.named(steps, member)])
