"""Flags that etcd has removed: the `experimental-*` flags, the v2 discovery flags, and even older ones.

etcd 3.7 rejects removed flags. etcdpy accepts them as etcd 3.6 does, so that a member can be upgraded before
its flags are changed. A removed flag sets its replacement (a flag or a feature gate) and causes a warning. If
both are given, the removed flag wins. For feature gates and `warning-unary-request-duration`, giving both is
an error. Flags that etcd already ignored only cause a warning.
"""

from collections.abc import Mapping
from typing import Any

from etcdpy.config.feature_gates import BadFeatureGates, parse_gates
from etcdpy.config.flags import FLAGS
from etcdpy.config.value_types import ConfigError

PREFIX = "experimental-"

# Flags that etcd renamed by dropping the `experimental-` prefix.
RENAMED = frozenset(
    {
        "bootstrap-defrag-threshold-megabytes",
        "compact-hash-check-time",
        "compaction-batch-limit",
        "compaction-sleep-interval",
        "corrupt-check-time",
        "distributed-tracing-address",
        "distributed-tracing-instance-id",
        "distributed-tracing-sampling-rate",
        "distributed-tracing-service-name",
        "downgrade-check-time",
        "enable-distributed-tracing",
        "max-learners",
        "memory-mlock",
        "peer-skip-client-san-verification",
        "snapshot-catchup-entries",
        "warning-apply-duration",
        "warning-unary-request-duration",
        "watch-progress-notify-interval",
    }
)

# Flags that are feature gates now. Only TxnModeWriteWithSharedBuffer is enabled by default.
GATED: Mapping[str, str] = {
    "experimental-compact-hash-check-enabled": "CompactHashCheck",
    "experimental-enable-lease-checkpoint": "LeaseCheckpoint",
    "experimental-enable-lease-checkpoint-persist": "LeaseCheckpointPersist",
    "experimental-initial-corrupt-check": "InitialCorruptCheck",
    "experimental-stop-grpc-service-on-defrag": "StopGRPCServiceOnDefrag",
    "experimental-txn-mode-write-with-shared-buffer": "TxnModeWriteWithSharedBuffer",
}

# Obsolete flags that are accepted, with or without a value, and ignored.
IGNORED = frozenset(
    {
        "cluster-active-size",
        "cluster-remove-delay",
        "cluster-sync-interval",
        "config",
        "force",
        "max-result-buffer",
        "max-retry-attempts",
        "peer-heartbeat-interval",
        "peer-election-timeout",
        "retry-interval",
        "snapshot",
        "v",
        "vv",
        "test.coverprofile",
        "test.outputdir",
    }
)

# Deprecated flags that etcd still accepts, each with etcd's deprecation warning.
DEPRECATED = {
    "max-snapshots": "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
    "v2-deprecation": "--v2-deprecation is deprecated and scheduled for removal in v3.8. "
    "The default value is enforced, ignoring user input.",
}
# The v2 discovery flags. They are accepted for a member that already has data and so skips discovery.
V2_DISCOVERY_FLAGS = ("discovery", "discovery-proxy")
DISCOVERY_REPLACEMENT = "--discovery-token and --discovery-endpoints"
UNARY = "warning-unary-request-duration"

assert all(name in FLAGS for name in RENAMED), "a renamed flag without its new name"


class ConflictingFlags(ConfigError):
    """A removed flag and its replacement are both given; the message is etcd's."""


def new_name(old: str) -> str | None:
    """Return the new name of an `experimental-*` flag, or None for any other flag."""
    new = old.removeprefix(PREFIX)
    return new if new != old and new in RENAMED else None


def replace_removed(values: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Replace removed flags by their new names. Return the values, and a warning for each removed flag."""
    resolved = {name: value for name, value in values.items() if name in FLAGS}
    warnings = [
        removal_warning(name, DISCOVERY_REPLACEMENT) for name in V2_DISCOVERY_FLAGS if values.get(name)
    ]
    warnings += [text for name, text in DEPRECATED.items() if name in values]
    warnings += [f"--{name} has no effect: it is obsolete" for name in values if name in IGNORED]
    if values.get(UNARY) and values.get(PREFIX + UNARY):
        raise ConflictingFlags(f"both --{PREFIX}{UNARY} and --{UNARY} flags are set. Use only --{UNARY}")
    for old in sorted(values):
        new = new_name(old)
        if new is not None:
            resolved[new] = values[old]
            warnings.append(removal_warning(old, f"--{new}"))
        elif old in GATED:
            gate = GATED[old]
            resolved["feature-gates"] = with_gate(resolved.get("feature-gates", ""), old, gate, values[old])
            warnings.append(removal_warning(old, f"--feature-gates={gate}=true"))
    return resolved, warnings


def with_gate(text: str, old: str, gate: str, on: bool) -> str:
    """Add the gate that replaces a removed flag to the `--feature-gates` value `text`."""
    value = "true" if on else "false"
    try:
        gates = parse_gates(text)
    except BadFeatureGates:
        # Leave the invalid value unchanged; validation reports it later.
        return text
    if gate in gates:
        given = "true" if gates[gate] else "false"
        raise ConflictingFlags(
            f"cannot specify both flags: --{old}={value} and --feature-gates={gate}={given} "
            f"at the same time, please just use --feature-gates={gate}={given}"
        )
    return f"{text},{gate}={value}" if text else f"{gate}={value}"


def removal_warning(old: str, replacement: str) -> str:
    return f"--{old} was removed in etcd v3.7. Use {replacement} instead."
