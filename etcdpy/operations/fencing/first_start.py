"""Keeps a member from bootstrapping after `recover --set-aside`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.operations.fencing.files import SET_ASIDE_NAME, is_set_aside
from etcdpy.server.startup.advice import must_join
from etcdpy.server.startup.bootstrap import layout
from etcdpy.server.startup.unfinished_recovery import read_resume_command
from etcdpy.state.cluster.bootstrap import BootstrapError

if TYPE_CHECKING:
    from etcdpy.config.logs.logger import Logger
    from etcdpy.config.settings import Config


def check_set_aside(config: Config, log: Logger) -> None:
    """Raise BootstrapError if a member without data was set aside, and would not join a cluster."""
    where = layout(config)
    if not is_set_aside(where):
        return
    if command := read_resume_command(where):
        log.warn(
            "a recovery has set this member's data aside",
            remedy=f"if that recovery was interrupted, stop all members, and run: {command}",
        )
    if not (config.is_joining or config.join):
        raise BootstrapError(must_join(where.data_dir / SET_ASIDE_NAME))
