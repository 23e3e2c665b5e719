"""The table of the flags that should be equal on all members.

A member reports their values in the metric `etcdpy_flags_info`, and doctor compares them. Anyone who reaches
the client port can read metrics, so a value that may be confidential is reported only as a digest.
"""

import hashlib
import posixpath
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import parse_qsl, unquote

from etcdpy.config.feature_gates import BadFeatureGates, enabled_features
from etcdpy.foundation.durations import duration_text, parse_duration
from etcdpy.foundation.text_input import split_list

if TYPE_CHECKING:
    from etcdpy.config.settings import Config

NOT_SET: Final = "not set"
_DIGEST_DIGITS: Final = 8
_BOOLEANS: Final = {"1": "true", "t": "true", "0": "false", "f": "false"}
# The gates of work that the leader does for the whole cluster. The other gates concern only one member.
_SHARED_GATES: Final = ("CompactHashCheck", "LeaseCheckpoint", "LeaseCheckpointPersist")


class SharedFlag(NamedTuple):
    """A flag that should be equal on all members.

    Attributes:
        effect: a sentence that says what happens if the values differ.
        report: returns the value that a member reports; "" if the flag does not apply to that member.
        normalise: converts a reported value, or one from etcd's command line, to the form that is compared.
            A result of "" is not compared.
    """

    effect: str
    report: Callable[[Config], object]
    normalise: Callable[[str], str] = str.lower


def reported_values(config: Config) -> dict[str, str]:
    """Return the values that a member reports, by flag name."""
    values = {name: flag.report(config) for name, flag in SHARED_FLAGS.items()}
    return {
        name: str(value).lower() if isinstance(value, bool) else str(value) for name, value in values.items()
    }


def _boolean(text: str) -> str:
    return _BOOLEANS.get(text.lower(), text.lower())


def _duration(text: str) -> str:
    with suppress(ValueError):
        return duration_text(parse_duration(text))
    return text


def _compaction_retention(text: str) -> str:
    """Normalise a retention. Whole hours become a bare number, which means hours in periodic mode."""
    with suppress(ValueError):
        seconds = parse_duration(text)
        return duration_text(seconds) if seconds % 3600 else f"{seconds / 3600:.0f}"
    return text or "0"


def _gates_text(features: Mapping[str, bool]) -> str:
    return ",".join(f"{name}={str(features[name]).lower()}" for name in _SHARED_GATES)


def _gates(text: str) -> str:
    with suppress(BadFeatureGates):  # another version of etcd has other gates
        return _gates_text(enabled_features(text))
    return ""


def _digest(values: Iterable[str]) -> str:
    """Return a short digest of a set of values."""
    text = "\n".join(sorted(set(values)))
    digest = hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()
    return f"sha256:{digest[:_DIGEST_DIGITS]}" if text else NOT_SET


def _archive(config: Config) -> str:
    """Return a digest that is equal for the different spellings of one `--backup-url`."""
    url = config.backup_url.strip()
    if not url:
        return "" if "backup-url" in config.declined else NOT_SET
    if url.startswith(("/", ".")):
        return _digest([posixpath.normpath(url)])
    scheme, _, rest = url.partition("://")
    if scheme.lower() == "file":
        return _digest([posixpath.normpath(unquote(rest.removeprefix("localhost")))])
    place, _, query = rest.partition("?")
    endpoint = dict(parse_qsl(query)).get("endpoint", "").rstrip("/")
    return _digest([f"{scheme.lower()} {endpoint} {posixpath.normpath(unquote(place))}"])


def _recipients(config: Config) -> str:
    return _digest(key.lower() for text in config.backup_recipient for key in split_list(text))


_ELECTIONS: Final = "This causes needless elections."
_HISTORY: Final = "How much history is kept depends on the leader."
_LIMITS: Final = "One member accepts a request that another rejects."
_AUDIT: Final = "Whether a request is audited depends on the member that receives it."

# `--quota-backend-bytes` should also be equal. Doctor reads it from the status, which etcd sends too.
SHARED_FLAGS: Final = {
    "election-timeout": SharedFlag(_ELECTIONS, lambda config: config.election_timeout_ms),
    "heartbeat-interval": SharedFlag(_ELECTIONS, lambda config: config.heartbeat_interval_ms),
    "pre-vote": SharedFlag(_ELECTIONS, lambda config: config.pre_vote, _boolean),
    "auto-compaction-mode": SharedFlag(_HISTORY, lambda config: config.auto_compaction_mode),
    "auto-compaction-retention": SharedFlag(
        _HISTORY, lambda config: config.auto_compaction_retention, _compaction_retention
    ),
    "compact-on-quota": SharedFlag(
        "Whether history is discarded near the quota depends on the member.",
        lambda config: config.compact_on_quota,
    ),
    "max-request-bytes": SharedFlag(_LIMITS, lambda config: config.max_request_bytes),
    "max-txn-ops": SharedFlag(_LIMITS, lambda config: config.max_txn_ops),
    "max-learners": SharedFlag(_LIMITS, lambda config: config.max_learners),
    "strict-reconfig-check": SharedFlag(_LIMITS, lambda config: config.strict_reconfig_check, _boolean),
    "auth-token": SharedFlag(
        "A token from one member is rejected by another.",
        lambda config: config.auth_token.partition(",")[0],  # only the type: the options name key files
    ),
    "auth-token-ttl": SharedFlag(
        "A token that is valid on one member has expired on another.",
        lambda config: "" if config.auth_token.startswith("jwt") else config.auth_token_ttl,
    ),
    "feature-gates": SharedFlag(
        "Whether leases are checkpointed and hashes are compared depends on the leader.",
        lambda config: _gates_text(config.features),
        _gates,
    ),
    "corrupt-check-time": SharedFlag(
        "How often the members' data is compared depends on the leader.",
        lambda config: duration_text(config.corrupt_check_time_s),
        _duration,
    ),
    "backup-url": SharedFlag("If the uploader fails, another member may not continue its archive.", _archive),
    "backup-recipient": SharedFlag(
        "Which key restores the newest state depends on the member that uploads.",
        lambda config: config.backup_url and _recipients(config),
    ),
    "backup-retention": SharedFlag(
        "The member that uploads deletes what is older than its own value.",
        lambda config: config.backup_url and duration_text(config.backup_retention_s),
    ),
    "backup-interval": SharedFlag(
        "How many changes the backup lacks depends on the member that uploads.",
        lambda config: duration_text(config.backup_interval_s),
    ),
    "audit-log-level": SharedFlag(_AUDIT, lambda config: config.audit_log_path and config.audit_log_level),
    "audit-log-skip-users": SharedFlag(
        _AUDIT, lambda config: config.audit_log_path and _digest(config.audit_log_skip_users)
    ),
    "audit-log-skip-prefixes": SharedFlag(
        _AUDIT, lambda config: config.audit_log_path and _digest(config.audit_log_skip_prefixes)
    ),
    "distributed-tracing-service-name": SharedFlag(
        "The members' traces appear as different services.",
        lambda config: config.distributed_tracing_service_name if config.enable_distributed_tracing else "",
        str,
    ),
}
