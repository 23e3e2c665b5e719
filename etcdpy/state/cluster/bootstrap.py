"""Derive a cluster's members and ids from flags or from a member list. This module sends no requests.

The members of a new cluster agree without communicating: they all derive the same members, ids and first log
entries from the same `--initial-cluster`. A joining member fetches the member list from a running member
(`peer.initial_cluster`), and checks that its own flags describe the same cluster, including itself.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from etcdpy.raft.messages import ConfChange, ConfChangeType
from etcdpy.state.cluster.ids import cluster_id, format_id, member_id
from etcdpy.state.cluster.member import ChangeContext, MemberRecord, encode_context
from etcdpy.state.cluster.urls import BadUrl, format_initial_cluster, url_difference

type Resolve = Callable[[str], str]


class BootstrapError(Exception):
    """The flags are not valid for creating or joining a cluster. The messages match etcd's."""


@dataclass(frozen=True, slots=True)
class Cluster:
    """The cluster that a new member starts in: its id, its members sorted by id, and the local member."""

    id: int
    members: tuple[MemberRecord, ...]
    local: MemberRecord

    @property
    def others(self) -> tuple[MemberRecord, ...]:
        return tuple(member for member in self.members if member.id != self.local.id)


def new_cluster(urls_by_name: Mapping[str, Sequence[str]], token: str, local_name: str) -> Cluster:
    """Create the cluster that `--initial-cluster` and the token describe."""
    check_local_name(urls_by_name, local_name)
    check_duplicates(urls_by_name)
    members = sorted(
        (
            MemberRecord(member_id(urls, token), tuple(sorted(urls)), name)
            for name, urls in urls_by_name.items()
        ),
        key=lambda member: member.id,
    )
    local = next(member for member in members if member.name == local_name)
    return Cluster(cluster_id(member.id for member in members), tuple(members), local)


def join_cluster(
    urls_by_name: Mapping[str, Sequence[str]],
    local_name: str,
    running_id: int,
    running: Iterable[MemberRecord],
    resolve: Resolve | None = None,
) -> Cluster:
    """Return the running cluster, combining its member ids with the names from `--initial-cluster`.

    Raises:
        BootstrapError: the flag does not list exactly the running members.
    """
    check_local_name(urls_by_name, local_name)
    check_duplicates(urls_by_name)
    running = sorted(running, key=lambda member: sorted(member.peer_urls))
    listed = sorted(urls_by_name.items(), key=lambda item: sorted(item[1]))
    if len(running) != len(listed):
        raise mismatch(urls_by_name, "member count is unequal")
    members = []
    for member in running:
        match, reason = find_match(member, listed, resolve)
        if match is None:
            raise mismatch(urls_by_name, f"unmatched member while checking PeerURLs ({reason})")
        members.append(replace(member, name=match[0]))
        listed.remove(match)
    members.sort(key=lambda member: member.id)
    local = next(member for member in members if member.name == local_name)
    return Cluster(running_id, tuple(members), local)


def find_match(
    member: MemberRecord, listed: Sequence[tuple[str, Sequence[str]]], resolve: Resolve | None
) -> tuple[tuple[str, Sequence[str]] | None, str | None]:
    """Find `member` in `listed`. Return ((name, URLs), None), or (None, the reason for the last mismatch)."""
    reason: str | None = None
    for item in listed:
        reason = url_difference(member.peer_urls, item[1], resolve)
        if reason is None:
            return item, None
    return None, reason


def mismatch(urls_by_name: Mapping[str, Sequence[str]], reason: str) -> BootstrapError:
    return BootstrapError(f"error validating peerURLs {format_initial_cluster(urls_by_name)}: {reason}")


def check_local_name(urls_by_name: Mapping[str, Sequence[str]], local_name: str) -> None:
    if local_name not in urls_by_name:
        raise BootstrapError(f'couldn\'t find local name "{local_name}" in the initial cluster configuration')


def check_duplicates(urls_by_name: Mapping[str, Sequence[str]]) -> None:
    urls = [url for listed in urls_by_name.values() for url in listed]
    if len(set(urls)) != len(urls):
        raise BootstrapError(f"initial cluster {format_initial_cluster(urls_by_name)} has duplicate url")


def check_advertised_urls(
    advertised: Sequence[str],
    urls_by_name: Mapping[str, Sequence[str]],
    local_name: str,
    resolve: Resolve | None = None,
) -> None:
    """Check that `--initial-cluster` lists exactly the peer URLs that this member advertises.

    Raises:
        BootstrapError: the URLs differ.
    """
    listed = sorted(urls_by_name[local_name])
    advertised = sorted(advertised)
    reason = url_difference(advertised, listed, resolve)
    if reason is None:
        return
    only_listed = ",".join(f"{local_name}={url}" for url in listed if url not in advertised)
    advertised_text = ",".join(advertised)
    if only_listed:
        raise BootstrapError(
            f"--initial-cluster has {only_listed} but missing from "
            f"--initial-advertise-peer-urls={advertised_text} ({reason})"
        )
    only_advertised = ",".join(url for url in advertised if url not in listed)
    local = format_initial_cluster({local_name: listed})
    if only_advertised:
        raise BootstrapError(
            f"--initial-advertise-peer-urls has {only_advertised} but missing from --initial-cluster={local}"
        )
    raise BootstrapError(f"failed to resolve {advertised_text} to match --initial-cluster={local} ({reason})")


def check_not_bootstrapped(local: MemberRecord, running: Iterable[MemberRecord]) -> None:
    """Raise if the peers report that this member has run before, which means that it lost its data."""
    for member in running:
        if member.id == local.id and member.client_urls:
            raise BootstrapError(f"member {format_id(local.id)} has already been bootstrapped")


def initial_conf_changes(members: Iterable[MemberRecord]) -> list[ConfChange]:
    """Return the configuration changes that add the initial members of a new cluster.

    Every member writes them as log entries 1 to n of term 1, in member id order.
    """
    return [
        ConfChange(ConfChangeType.ADD_NODE, member.id, encode_context(ChangeContext(member)))
        for member in sorted(members, key=lambda member: member.id)
    ]


def new_member(peer_urls: Sequence[str], added_at: int, *, is_learner: bool = False) -> MemberRecord:
    """Create the record of a new member for `member add`. Raises BadUrl if `peer_urls` is empty."""
    if not peer_urls:
        raise BadUrl("no valid URLs given")
    urls = tuple(sorted(peer_urls))
    return MemberRecord(member_id(urls, "", added_at), urls, is_learner=is_learner)
