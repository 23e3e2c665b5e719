"""The output of `--help` and `--version`."""

import platform
from itertools import groupby

from etcdpy.config import removed_flags
from etcdpy.config.feature_gates import GATES
from etcdpy.config.flags import FLAGS
from etcdpy.foundation.compilation import is_compiled
from etcdpy.foundation.systems import SYSTEM_NAME
from etcdpy.proto.version import ETCD_VERSION, __version__

USAGE = """Usage:

  etcdpy [flags]
    Start an etcd server.

  etcdpy --version
    Show the version of etcd.

  etcdpy -h | --help
    Show the help information about etcd.

  etcdpy --config-file
    Path to the server configuration file. If set, other flags and environment variables are ignored.

  etcdpy --check-config [flags]
    Check flags, variables, the configuration file and certificates. Does not start or write anything.

  etcdpy gateway
    Forward TCP connections of clients to the members of a cluster.

  etcdpy grpc-proxy
    Serve the gRPC API in front of a cluster, and coalesce the watches of many clients.
"""


def help_text() -> str:
    """Return the description of all flags by section, with the deprecated names at the end."""
    parts = []
    for section, flags in groupby(FLAGS.values(), key=lambda flag: flag.section):
        lines = [f"{section}:"]
        for flag in flags:
            lines += [f"  --{flag.name} '{flag.value_type.format(flag.default)}'", f"    {flag.help}"]
        parts.append("\n".join(lines))
    parts.append("\n".join(["Deprecated flags:", *_deprecated_flags()]))
    return "\n\n".join(parts)


def _deprecated_flags() -> list[str]:
    renamed = {removed_flags.PREFIX + name: f"--{name}" for name in removed_flags.RENAMED}
    gated = {old: _gate_setting(gate) for old, gate in removed_flags.GATED.items()}
    return [f"  --{old}\n    Use {new}." for old, new in sorted({**renamed, **gated}.items())]


def _gate_setting(gate: str) -> str:
    reason = GATES[gate].no_effect
    return f"--feature-gates={gate}=true" + (f". No effect: {reason}" if reason else "")


def build_info() -> dict[str, str]:
    """Return version and platform information, keyed by etcd's log field names."""
    machine = platform.machine()
    return {
        "etcd-version": ETCD_VERSION,
        "git-sha": f"etcdpy-{__version__}",
        "go-version": f"none (Python {platform.python_version()})",
        "go-os": SYSTEM_NAME,
        "go-arch": {"x86_64": "amd64", "AMD64": "amd64", "aarch64": "arm64"}.get(machine, machine),
    }


def version_text() -> str:
    """Return the output of `--version`. The first four lines are like etcd's, because scripts parse them."""
    info = build_info()
    return "\n".join(
        [
            f"etcd Version: {info['etcd-version']}",
            f"Git SHA: {info['git-sha']}",
            f"Go Version: {info['go-version']}",
            f"Go OS/Arch: {info['go-os']}/{info['go-arch']}",
            f"Build: {'compiled' if is_compiled() else 'pure Python'}",
        ]
    )
