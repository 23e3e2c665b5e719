"""Skips tests that need network namespaces where this process cannot create them."""

from etcdpy.testing import namespaces

from .tiers import needs

needs_namespaces = needs(
    lambda: "" if namespaces.is_available() else "needs root, iptables, iproute2 and util-linux"
)
