"""Moved. This module goes once nothing imports it."""

from etcdpy.operations.recover import scope

__all__ = ["scope"]
