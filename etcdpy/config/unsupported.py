"""Flags of etcd that etcdpy does not support.

They affect security or which cluster the member joins, and must not be ignored. The member refuses to start.
"""

from __future__ import annotations

from etcdpy.config.flags import FLAGS
from etcdpy.config.settings import Config
from etcdpy.config.value_types import ConfigError

# Flags that are rejected unless they have their default value, each with the reason.
REFUSED = {
    "discovery-insecure-skip-tls-verify": "the gRPC library always verifies server certificates",
}


assert REFUSED.keys() <= FLAGS.keys(), REFUSED.keys() - FLAGS.keys()


DEFAULTS = Config()


class NotSupported(ConfigError):
    """A setting that is not supported and must not be ignored."""


def is_default(config: Config, name: str) -> bool:
    """Return whether a setting has its default value."""
    attribute = FLAGS[name].attribute
    return bool(getattr(config, attribute) == getattr(DEFAULTS, attribute))


def check_supported(config: Config) -> None:
    """Raise NotSupported if a flag in `REFUSED` is set."""
    for name, reason in REFUSED.items():
        if not is_default(config, name):
            raise NotSupported(f"--{name} is not supported: {reason}")
