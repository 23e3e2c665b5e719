"""Rules about expiring certificates, and about ports that are open to the network without authentication."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.operations.doctor.report import Finding, Severity, Unchecked
from etcdpy.operations.doctor.rules.timing import DAY_S, span_text
from etcdpy.state.cluster.urls import Url, valid_urls

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from etcdpy.operations.doctor.observations import Certificate, Observations, SeenMember

# Warn this long before expiry. cert-manager renews its default 90-day certificates 30 days before expiry.
RENEWAL_S: Final = 28 * DAY_S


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
        if (contact := member.contact) is None or contact.failure is not None:
            continue
        is_guarded = contact.port.needs_certificate if contact.port else member.is_set("client-cert-auth")
        urls = _network_urls(member, "listen-client-urls", (*member.client_urls, contact.url))
        open_urls = [url for url in urls if not url.is_secure or is_guarded is False]
        if open_urls and seen.is_auth_enabled is False:
            yield Finding(
                Severity.WARNING,
                "open-client-port",
                f"Anyone who can reach {member.label} at {open_urls[0]} can read and change all keys.",
                "Add the user root and run `etcdpyctl auth enable`, or use https with --client-cert-auth. If "
                "all clients are local, listen on 127.0.0.1. Give the clients their logins or certificates "
                "first, or they are locked out.",
                (member.id,),
            )
        elif open_urls or (urls and is_guarded is None):
            yield Unchecked("authentication", "it is unknown whether clients need any", member.label)


def check_peer_ports(seen: Observations) -> Iterator[Finding]:
    """Report non-loopback peer URLs that require no certificate. Logins do not protect the peer port."""
    for member in seen.members:
        if member.contact is None:
            continue
        is_open = member.is_set("peer-client-cert-auth") is False or any(
            port is not None and not port.needs_certificate for port in member.peer_ports.values()
        )
        urls = _network_urls(member, "listen-peer-urls", member.peer_urls)
        if open_urls := [url for url in urls if is_open or not url.is_secure]:
            yield Finding(
                Severity.WARNING,
                "open-peer-port",
                f"Anyone who can reach {member.label} at {open_urls[0]} can act as a member.",
                "Use https peer URLs with --peer-client-cert-auth and --peer-trusted-ca-file. Change one "
                "member at a time, and its URL with `member update`.",
                (member.id,),
            )


def _network_urls(member: SeenMember, flag: str, otherwise: Iterable[str]) -> list[Url]:
    """Return the non-local URLs in a member's flag, or in `otherwise` if the flag is unknown."""
    listening = member.metrics.flags.get(flag) if member.metrics else None
    urls = valid_urls(listening.split(",") if listening else otherwise)  # nothing listens at an invalid URL
    return [url for url in urls if not url.is_local]
