"""Deprecated: the contents of this module are in `etcdpy.logs.logger`."""

from etcdpy.deprecated import add_aliases

add_aliases(__name__)
