"""Rules about expiring certificates, and about ports that are open to the network without authentication."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from etcdpy.operations.doctor.causes import FailureCause
from etcdpy.operations.doctor.report import Finding, Severity, Unchecked
from etcdpy.operations.doctor.rules.timing import DAY_S, span_text
from etcdpy.state.cluster.urls import Url, valid_urls
lazy from etcdpy.operations.doctor.observations import Certificate, Observations, SeenMember

# Warn this long before expiry. cert-manager renews its default 90-day certificates 30 days before expiry.
RENEWAL_S: Final = 28 * DAY_S
# A name without a domain, such as that of a Compose service.
_CONTAINER_NAME: Final = re.compile(r"[\w-]+")
# A connection to these addresses stays on this machine.
_ANY_ADDRESS: Final = frozenset(("0.0.0.0", "::"))


def check_certificates(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report each certificate that expires soon, in one finding that lists all places that use it."""
    uses: dict[Certificate, list[tuple[str, int]]] = {}
    for certificate in seen.client_certificates:
        uses.setdefault(certificate, []).append(("this client", 0))
    for member in seen.members:
        ports = [("peer", port) for port in member.peer_ports.values()]
        contact = member.contact
        if contact is not None and contact.failure is None and contact.url.startswith(("https:", "unixs:")):
            ports.append(("client", contact.port))
        for kind, port in ports:
            if port is None:
                yield Unchecked(f"the {kind} port's certificate", "there was no handshake", member.label)
                continue
            for certificate in port.certificates:
                uses.setdefault(certificate, []).append((f"the {kind} port of {member.label}", member.id))
        for flag, certificate in member.metrics.certificates if member.metrics else ():
            places = uses.setdefault(certificate, [])
            if all(member_id != member.id for _, member_id in places):
                places.append((f"--{flag} of {member.label}", member.id))
    for certificate, places in uses.items():
        left_s = certificate.expires_at - seen.now
        if left_s < RENEWAL_S:
            names = ", ".join(dict.fromkeys(place for place, _ in places))
            when = f"expires in {span_text(left_s)}" if left_s > 0 else f"expired {span_text(-left_s)} ago"
            yield Finding(
                Severity.WARNING if left_s > 0 else Severity.FAILING,
                "certificate-expires" if left_s > 0 else "certificate-expired",
                f'The certificate "{certificate.subject}" {when}. It is used by {names}.',
                "Renew it. Members read the new files without a restart; etcd needs one for a new CA.",
                tuple(dict.fromkeys(member_id for _, member_id in places if member_id)),
            )


def check_client_ports(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report non-loopback client URLs that require neither a login nor a certificate."""
    if seen.is_auth_enabled:
        return
    for member in seen.members:
        open_urls = _open_client_urls(member)
        if open_urls and seen.is_auth_enabled is False:
            if not _is_client_port_internal(member, seen):
                yield _open_client_port(member, open_urls[0])
        elif open_urls or (_client_urls(member) and _needs_client_certificate(member) is None):
            yield Unchecked("authentication", "it is unknown whether clients need any", member.label)


def check_peer_ports(seen: Observations) -> Iterator[Finding]:
    """Report non-loopback peer URLs that require no certificate. Logins do not protect the peer port."""
    for member in seen.members:
        if (open_urls := _open_peer_urls(member)) and not _is_internal(member, member.peer_urls, seen):
            yield Finding(
                Severity.WARNING,
                "open-peer-port",
                f"Anyone who can reach {member.label} at {open_urls[0]} can act as a member.",
                "Use https peer URLs with --peer-client-cert-auth and --peer-trusted-ca-file. Change one "
                "member at a time, and its URL with `member update`.",
                (member.id,),
            )


def describe_ports(seen: Observations) -> Iterator[str]:
    """Yield notes on open ports inside a container network. Doctor cannot see where they are published."""
    clients = [
        member
        for member in seen.members
        if _open_client_urls(member) and _is_client_port_internal(member, seen)
    ]
    if clients and seen.is_auth_enabled is False:
        yield (
            f"Clients of {', '.join(member.label for member in clients)} need no login. Anyone who can reach "
            "the container network or a published port can read and change all keys. Enable authentication "
            "before you publish the ports on another address than 127.0.0.1."
        )
    open_peers = [member for member in seen.members if _open_peer_urls(member)]
    if peers := [member for member in open_peers if _is_internal(member, member.peer_urls, seen)]:
        yield (
            f"Peers of {', '.join(member.label for member in peers)} need no certificate, so any container "
            "in their network can act as a member. Do not publish the peer ports."
        )


def _open_client_port(member: SeenMember, url: Url) -> Finding:
    if member.metrics is not None and member.metrics.has_container_network:
        for_local_clients = "publish the container's port only on 127.0.0.1"
    else:
        for_local_clients = "listen on 127.0.0.1, unless the member runs in a container"
    return Finding(
        Severity.WARNING,
        "open-client-port",
        f"Anyone who can reach {member.label} at {url} can read and change all keys.",
        "Add the user root and run `etcdpyctl auth enable`, or use https with --client-cert-auth. Give the "
        "clients their logins or certificates first, or they are locked out. If all clients are local, "
        f"{for_local_clients}.",
        (member.id,),
    )


def _client_urls(member: SeenMember) -> list[Url]:
    if (contact := member.contact) is None or contact.failure is not None:
        return []
    return _network_urls(member, "listen-client-urls", (*member.client_urls, contact.url))


def _needs_client_certificate(member: SeenMember) -> bool | None:
    port = member.contact.port if member.contact else None
    return port.needs_certificate if port else member.is_set("client-cert-auth")


def _open_client_urls(member: SeenMember) -> list[Url]:
    is_open = _needs_client_certificate(member) is False
    return [url for url in _client_urls(member) if is_open or not url.is_secure]


def _open_peer_urls(member: SeenMember) -> list[Url]:
    if member.contact is None:
        return []
    is_open = member.is_set("peer-client-cert-auth") is False or any(
        port is not None and not port.needs_certificate for port in member.peer_ports.values()
    )
    urls = _network_urls(member, "listen-peer-urls", member.peer_urls)
    return [url for url in urls if is_open or not url.is_secure]


def _is_internal(member: SeenMember, advertised: Iterable[str], seen: Observations) -> bool:
    """Return whether a member is in a container network, and advertises only names of containers."""
    if not _has_container_network(member, seen):
        return False
    urls = valid_urls(advertised)
    contact = member.contact
    reached = valid_urls([contact.url] if contact is not None and contact.failure is None else [])
    if not seen.has_container_network and {url.host for url in reached} & {url.host for url in urls}:
        return False  # a name that works outside of containers belongs to a machine
    return bool(urls) and all(_CONTAINER_NAME.fullmatch(url.host) and not url.is_local for url in urls)


def _has_container_network(member: SeenMember, seen: Observations) -> bool:
    """Return what a member reports. One that doctor cannot reach is judged by its peers."""
    if member.metrics is not None:
        return member.metrics.has_container_network
    # The host of a Compose cluster cannot resolve the members' names, and reaches only the given endpoints.
    failure = member.contact.failure if member.contact else None
    if failure is None or not (failure.cause is FailureCause.UNKNOWN_NAME or seen.has_container_network):
        return False
    reached = [peer for peer in seen.members if peer.metrics is not None]
    return bool(reached) and all(_is_internal(peer, peer.peer_urls, seen) for peer in reached)


def _is_client_port_internal(member: SeenMember, seen: Observations) -> bool:
    """Like `_is_internal`, but false if the member has responded at an address outside its network."""
    used = valid_urls(contact.url for contact in seen.endpoints if contact.member_id == member.id)
    advertised = {url.host for url in valid_urls(member.client_urls)}
    is_published = any(not url.is_local and url.host not in advertised | _ANY_ADDRESS for url in used)
    return _is_internal(member, member.client_urls, seen) and not is_published


def _network_urls(member: SeenMember, flag: str, otherwise: Iterable[str]) -> list[Url]:
    """Return the non-local URLs in a member's flag, or in `otherwise` if the flag is unknown."""
    listening = member.metrics.flags.get(flag) if member.metrics else None
    urls = valid_urls(listening.split(",") if listening else otherwise)  # nothing listens at an invalid URL
    return [url for url in urls if not url.is_local]
