"""Feature gates (`--feature-gates`), which enable or disable experimental features.

In `--feature-gates=Gate=true,AllBeta=false`, the setting for a gate overrides the setting for its stage,
which in turn overrides the gate's default. The gates and stages are the same as etcd's. Each feature either
is implemented or has no user-visible effect.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum

from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.text_input import parse_bool


class Stage(Enum):
    """The maturity of a feature; the value is the label in the metric `etcd_server_feature_enabled`."""

    ALPHA = "ALPHA"
    BETA = "BETA"


@dataclass(frozen=True, slots=True)
class Gate:
    """The stage of a feature, whether it is enabled by default, and the reason if it has no effect."""

    stage: Stage
    default: bool
    no_effect: str = ""


GATES: Mapping[str, Gate] = {
    "CompactHashCheck": Gate(Stage.ALPHA, False),
    "FastLeaseKeepAlive": Gate(Stage.BETA, True),
    "InitialCorruptCheck": Gate(Stage.ALPHA, False),
    "LeaseCheckpoint": Gate(Stage.ALPHA, False),
    "LeaseCheckpointPersist": Gate(Stage.ALPHA, False),
    "NonBlockingDefrag": Gate(Stage.BETA, True, no_effect="a defragmentation never blocks requests"),
    "PriorityRequest": Gate(Stage.ALPHA, False),
    "SetMemberLocalAddr": Gate(Stage.ALPHA, False),
    "StopGRPCServiceOnDefrag": Gate(Stage.ALPHA, False),
    "TxnModeWriteWithSharedBuffer": Gate(Stage.BETA, True, no_effect="etcdpy does not use bbolt"),
}
STAGES: Mapping[str, Stage] = {"AllAlpha": Stage.ALPHA, "AllBeta": Stage.BETA}


class BadFeatureGates(ConfigError):
    """The value of `--feature-gates` is invalid; the message is etcd's."""


def parse_gates(text: str) -> dict[str, bool]:
    """Parse `--feature-gates`. Return the value of each listed gate and stage, in the order given."""
    values: dict[str, bool] = {}
    for part in text.split(","):
        part = part.strip()
        if not part:
            continue
        name, equals, value = (piece.strip() for piece in part.partition("="))
        if not equals:
            raise BadFeatureGates(f"missing bool value for {name}")
        try:
            values[name] = parse_bool(value)
        except ValueError as error:
            raise BadFeatureGates(f"invalid value of {name}={value}, err: {error}") from None
    for name in values:
        if name not in GATES and name not in STAGES:
            raise BadFeatureGates(f"unrecognized feature gate: {name}")
    return values


def enabled_stages(text: str) -> dict[str, bool]:
    """Return a map from each stage to whether `--feature-gates` enables the whole stage."""
    values = parse_gates(text)
    return {name: values.get(name, False) for name in STAGES}


def enabled_features(text: str) -> dict[str, bool]:
    """Return a map from each gate to whether its feature is enabled."""
    values = parse_gates(text)
    stages = {STAGES[name]: on for name, on in values.items() if name in STAGES}
    return {
        name: values.get(name, stages.get(gate.stage, gate.default)) for name, gate in sorted(GATES.items())
    }
