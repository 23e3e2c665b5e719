"""Detects an `--initial-advertise-peer-urls` that differs from the stored peer URLs, and words the warning.

The flag counts only at the first start. Afterwards, the members dial the URLs in the membership. So a member
that is restarted at a new address is unreachable, although its settings look right.
"""

from typing import Final

from etcdpy.config.flags import PEER_URL_DEFAULT
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.systems.shells import SHELL
lazy from etcdpy.state.cluster.member import MemberRecord

IGNORED: Final = "--initial-advertise-peer-urls is ignored, because the cluster has stored other peer URLs"


def is_flag_set(config: Config) -> bool:
    """Return whether the operator has chosen the peer URLs. Many leave the flag out after the first start."""
    return not config.has_detected_peer_url and config.initial_advertise_peer_urls != (PEER_URL_DEFAULT,)


def is_flag_ignored(config: Config, record: MemberRecord) -> bool:
    """Return whether the operator has chosen peer URLs other than those in the member's own record."""
    stored = set(record.peer_urls)
    return is_flag_set(config) and bool(stored) and set(config.initial_advertise_peer_urls) != stored


def warning_fields(config: Config, record: MemberRecord) -> dict[str, object]:
    """Return the log fields for `IGNORED`. Either URL can be the right one, so the hint covers both cases."""
    configured = ",".join(config.initial_advertise_peer_urls)
    command = f"etcdpyctl member update {record.id:x} --peer-urls={SHELL.quote(configured)}"
    return {
        "stored": ",".join(record.peer_urls),
        "configured": configured,
        "hint": (
            f"if the stored URLs are right, correct the flag. If the member has moved, run `{command}`, "
            "unless you already have. That needs a quorum; if all members have moved, see "
            "docs/operate/move.md in etcdpy's source"
        ),
    }
