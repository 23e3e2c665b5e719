"""Moved. This module goes once nothing imports it."""

from etcdpy.operations.offline.database import Contents

__all__ = ["Contents"]
