"""The rules about missing connections between members that respond, and about their peer URLs."""

import shlex
from collections.abc import Iterator
from itertools import combinations

from etcdpy.operations.doctor.report import Finding, Severity, Unchecked, labels_of
from etcdpy.operations.doctor.rules.identity import refused_members
from etcdpy.operations.doctor.rules.links import PEER_NETWORK, dials, is_isolated
from etcdpy.operations.doctor.rules.quorum import MemberState, state_of
from etcdpy.state.cluster.urls import BadUrl, parse_urls
lazy from etcdpy.operations.doctor.observations import Observations, SeenMember


def check_links(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report members that no peer can dial, and other broken links between responding members."""
    # Isolated, rejected and stray members have their own findings, and reconnecting them can be harmful.
    refused = refused_members(seen)
    connected = [
        member
        for member in seen.members
        if not (
            is_isolated(member, seen) or member.id in refused or state_of(member, seen) is MemberState.STRAY
        )
    ]
    members = [member for member in connected if member.metrics]
    undialled = [
        member
        for member in members
        if {dials(other, member) for other in members if other is not member} == {False}
    ]
    yield from map(_wrong_peer_url, undialled)
    for pair in combinations(members, 2):
        failing = [(dialer, other) for dialer, other in (pair, pair[::-1]) if not dials(dialer, other)]
        if any(other not in undialled for _, other in failing):
            text = " ".join(f"{a.label} cannot connect to {b.label} at {_urls(b)}." for a, b in failing)
            remedy = f"Check {PEER_NETWORK}. The logs have the errors. Stop no member meanwhile."
            yield Finding(Severity.WARNING, "broken-link", text, remedy, (pair[0].id, pair[1].id))
    silent = [member for member in connected if not member.metrics]
    if len(silent) > 1:
        names = labels_of(silent)
        yield Unchecked(f"the connections between {names}", "their metrics were not read")


def check_ignored_peer_urls(seen: Observations) -> Iterator[Finding]:
    """Report an ignored peer URL flag if no other member can show whether the stored URL works.

    This is the state after a recovery at a new address. `check_links` reports a URL that others fail to dial.
    """
    for member, text, remedy in _ignored_flags(seen):
        if _dials_to(member, seen) <= {None}:
            text += " Members that join will dial the stored URL."
            yield Finding(Severity.WARNING, "ignored-peer-url", text, remedy, (member.id,))


def describe_ignored_peer_urls(seen: Observations) -> Iterator[str]:
    """Yield a note for an ignored flag beside a stored URL that works, as is usual after `member update`."""
    for member, text, remedy in _ignored_flags(seen):
        if True in _dials_to(member, seen):
            yield f"{text} {remedy}"


def _wrong_peer_url(member: SeenMember) -> Finding:
    assert member.metrics is not None
    listening = member.metrics.flags.get("listen-peer-urls")
    text = f"No member can connect to {member.label} at its peer URL {_urls(member)}"
    text += f"; it listens at {listening}." if listening else "."
    text += " It cannot receive a snapshot, and as the leader it gets no lease renewals from the others."
    remedy = f"If that URL is right, check {PEER_NETWORK}. "
    if advertised := _other_advertised_urls(member):
        remedy += "If its --initial-advertise-peer-urls is right (it applies only at the first start)"
        remedy += f": etcdpyctl member update {member.id:x} --peer-urls={shlex.quote(advertised)}"
    else:
        remedy += f"Otherwise set the right one with `member update {member.id:x} --peer-urls=URL`."
    return Finding(Severity.WARNING, "wrong-peer-url", text, remedy, (member.id,))


def _ignored_flags(seen: Observations) -> Iterator[tuple[SeenMember, str, str]]:
    """Yield each member that reports its peer URL flag as ignored, with a description and a remedy."""
    for member in seen.members:
        if not (member.metrics and member.metrics.is_peer_url_ignored):
            continue
        if advertised := _other_advertised_urls(member):
            text = f"{member.label} has the peer URL {_urls(member)}, and ignores its "
            text += f"--initial-advertise-peer-urls={advertised}."
            remedy = "If that peer URL is right, correct the flag. If the flag is right"
            remedy += f": etcdpyctl member update {member.id:x} --peer-urls={shlex.quote(advertised)}"
            yield member, text, remedy


def _dials_to(member: SeenMember, seen: Observations) -> set[bool | None]:
    return {dials(other, member) for other in seen.members if other is not member}


def _other_advertised_urls(member: SeenMember) -> str:
    """Return `--initial-advertise-peer-urls` if it differs from both the registered URLs and the default."""
    assert member.metrics is not None
    try:
        urls = parse_urls(member.metrics.flags.get("initial-advertise-peer-urls", "").split(","))
    except BadUrl:
        return ""
    return "" if set(urls) in (set(member.peer_urls), {"http://localhost:2380"}) else ",".join(urls)


def _urls(member: SeenMember) -> str:
    return ",".join(member.peer_urls)
