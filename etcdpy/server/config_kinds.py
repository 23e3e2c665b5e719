"""Deprecated: the contents of this module are in `etcdpy.config.value_types`."""

from etcdpy.foundation.deprecated import add_aliases

add_aliases(__name__)
