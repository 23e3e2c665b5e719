"""Moved. This module goes once nothing imports it."""

from etcdpy.operations.offline.backup_file import open_backup

__all__ = ["open_backup"]
