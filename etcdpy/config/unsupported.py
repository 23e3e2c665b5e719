"""etcd flags that etcdpy does not support.

They affect security or which cluster the member joins, so ignoring them is unsafe. Startup fails instead.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.config.flags import FLAGS
from etcdpy.config.value_types import ConfigError

if TYPE_CHECKING:
    from etcdpy.config.settings import Config

# Flags that are rejected unless they have their default value, each with the reason.
REFUSED = {
    "discovery-insecure-skip-tls-verify": "the gRPC library always verifies server certificates",
}


assert REFUSED.keys() <= FLAGS.keys(), REFUSED.keys() - FLAGS.keys()


class NotSupported(ConfigError):
    """A setting that is not supported and must not be ignored."""


def check_supported(config: Config) -> None:
    """Raise NotSupported if a flag in `REFUSED` is set."""
    for name, reason in REFUSED.items():
        if getattr(config, FLAGS[name].attribute) != FLAGS[name].default:
            raise NotSupported(f"--{name} is not supported: {reason}")
