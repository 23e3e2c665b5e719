"""Moved. This module goes once nothing imports it."""

from etcdpy.operations.offline.unflushed import UNCHECKED, check_against_log

__all__ = ["UNCHECKED", "check_against_log"]
