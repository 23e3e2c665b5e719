"""The error for etcd settings that etcdpy does not support, and that are unsafe to ignore."""

from etcdpy.config.value_types import ConfigError


class NotSupported(ConfigError):
    """A setting that is not supported and must not be ignored."""
