"""Moved. This module goes once nothing imports it."""

from etcdpy.operations.invocation.progress import Progress, file_progress, set_output_format

__all__ = ["Progress", "file_progress", "set_output_format"]
