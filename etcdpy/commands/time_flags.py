"""Moved. This module goes once nothing imports it."""

from etcdpy.operations.invocation.time_flags import certain_revision, read_time

__all__ = ["certain_revision", "read_time"]
