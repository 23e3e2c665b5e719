"""Verifies the certificates of the remote end: chain, revocation and names."""

from __future__ import annotations

import datetime
from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcdpy.net.tls import chains, der
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.identity import (
    alternative_names,
    common_name,
    common_names_for_host,
    decode,
    has_name,
    is_address,
)
from etcdpy.net.tls.name_constraints import check_name_constraints

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from etcdpy.net.tls.chains import CertificatePath
    from etcdpy.net.tls.identity import RevocationLists
    from etcdpy.net.tls.settings import Setup

# Maximum number of cached verified chains. The cache saves signature checks when a client reconnects.
CHAINS_MAX = 1024
# These limits bound the CPU time for parsing an untrusted chain. Real chains have up to four certificates.
CHAIN_LENGTH_MAX = 16
CHAIN_BYTES_MAX = 32 * 1024

Chain = tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Verified:
    """An accepted certificate chain. `flaws` lists the reasons, if any, why etcd would reject it."""

    sent: tuple[der.Certificate, ...]
    path: CertificatePath
    flaws: tuple[str, ...]


def now() -> datetime.datetime:
    """Return the current time, for checking certificate validity periods."""
    return datetime.datetime.now(datetime.UTC)


class Verifier:
    """Verifies certificate chains against one version of the CA file. Rejections raise `BadCertificate`.

    Args:
        warn: called for each flaw that we tolerate but etcd would reject.
    """

    def __init__(
        self,
        setup: Setup,
        trusted: tuple[der.Certificate, ...],
        revocations: RevocationLists | None,
        warn: Callable[[str], None],
    ) -> None:
        self.usage = chains.Usage.CLIENT if setup.is_server else chains.Usage.SERVER
        self._setup = setup
        self._trusted = trusted
        self._revocations = revocations
        self._warn = warn
        self._verified: dict[Chain, Verified] = {}

    def verify(self, chain: Chain) -> Verified:
        """Verify a certificate chain. For a cached chain, only the validity periods are rechecked."""
        time = now()
        known = self._verified.get(chain)
        if known is not None and all(
            certificate.not_before <= time <= certificate.not_after for certificate in known.path
        ):
            return known
        if len(chain) > CHAIN_LENGTH_MAX or sum(map(len, chain)) > CHAIN_BYTES_MAX:
            raise BadCertificate("the certificate chain is too long")
        sent = tuple(map(decode, chain))
        verified = Verified(sent, *chains.find_tolerable_path(sent, self._trusted, self.usage, time))
        self._refuse_if_strict(verified.flaws)
        # The sender is not authenticated yet. Do not cache padded chains, which could exhaust memory.
        is_padded = len(sent) > len(verified.path) + 1 or any(
            certificate not in verified.path and certificate not in self._trusted for certificate in sent
        )
        return verified if is_padded else self._remember(chain, verified)

    def _remember(self, chain: Chain, verified: Verified) -> Verified:
        if len(self._verified) >= CHAINS_MAX:
            del self._verified[next(iter(self._verified))]
        self._verified[chain] = verified
        return verified

    def check_identity(self, verified: Verified, host: str) -> tuple[str, ...]:
        """Check revocation and the allowed names, and that a server's certificate is valid for `host`.

        Returns:
            all flaws of the chain and its names, for `report`.
        """
        if self._revocations is not None:
            self._revocations.check(verified.sent, self._trusted)
        flaws = (*verified.flaws, *self._check_host(verified, host), *self._check_allowed(verified.sent[0]))
        self._refuse_if_strict(flaws)
        return flaws

    def report(self, flaws: Iterable[str]) -> None:
        """Warn about the flaws of an accepted connection."""
        for flaw in flaws:
            self._warn(flaw)

    def _check_allowed(self, leaf: der.Certificate) -> Iterator[str]:
        """Check the leaf against the allowed common names and host names, and yield tolerated flaws."""
        setup = self._setup
        if setup.allowed_common_names and (name := common_name(leaf.data)) not in setup.allowed_common_names:
            raise BadCertificate(
                f"client certificate authentication failed: the common name {name!r} is not among "
                f"the allowed ones ({', '.join(setup.allowed_common_names)})"
            )
        if not setup.allowed_hosts or any(has_name(leaf.data, host) for host in setup.allowed_hosts):
            return
        dotted = (
            host for host in setup.allowed_hosts if not is_address(host) and has_name(leaf.data, host + ".")
        )
        host = next(dotted, None)
        if host is None:
            raise BadCertificate(
                f"client certificate authentication failed: certificate {leaf} has none of "
                f"the allowed host names ({', '.join(setup.allowed_hosts)})"
            )
        yield f"certificate {leaf} has the allowed host name {host} only with a trailing dot"

    def _check_host(self, verified: Verified, host: str) -> Iterator[str]:
        """Check that a server's certificate is valid for the dialed host, and yield tolerated flaws."""
        leaf = verified.sent[0]
        if self._setup.is_server or has_name(leaf.data, host):
            return
        common_names = common_names_for_host(leaf.data, host)
        if not common_names:
            hosts, addresses = alternative_names(leaf.data)
            names = ", ".join([*hosts, *addresses]) or "no names"
            raise BadCertificate(f"certificate {leaf} is valid for {names}, not for {host}")
        try:
            check_name_constraints(verified.path, common_names)
        except ValueError as error:
            raise BadCertificate(f"the common name of certificate {leaf} is malformed: {error}") from error
        yield f"certificate {leaf} has {host} only as its common name, not as an alternative name"

    def _refuse_if_strict(self, flaws: tuple[str, ...]) -> None:
        if flaws and self._setup.is_strict:
            raise BadCertificate(flaws[0])
