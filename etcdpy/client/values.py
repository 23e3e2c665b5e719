"""Deprecated: the contents of this module are in `etcdpy.client.results`."""

from etcdpy.foundation.deprecated import add_aliases

add_aliases(__name__)
