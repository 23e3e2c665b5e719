"""Verifies the certificates of the remote end: chain, revocation and names."""

import datetime
from collections.abc import Sequence
from dataclasses import dataclass

from etcdpy.net.tls import chains, der
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.identity import RevocationLists, alternative_names, common_name, decode, has_name
lazy from etcdpy.net.tls.chains import CertificatePath
lazy from etcdpy.net.tls.settings import Setup

# Maximum number of cached verified chains. The cache saves signature checks when a client reconnects.
CHAINS_MAX = 1024
# These limits bound the CPU time for parsing an untrusted chain. Real chains have up to four certificates.
CHAIN_LENGTH_MAX = 16
CHAIN_BYTES_MAX = 32 * 1024

Chain = tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Verified:
    """An accepted certificate chain."""

    sent: tuple[der.Certificate, ...]
    path: CertificatePath


def now() -> datetime.datetime:
    """Return the current time, for checking certificate validity periods."""
    return datetime.datetime.now(datetime.UTC)


class Verifier:
    """Verifies certificate chains against one version of the CA file. Rejections raise `BadCertificate`."""

    def __init__(
        self, setup: Setup, trusted: tuple[der.Certificate, ...], revocations: RevocationLists | None
    ) -> None:
        self.usage = chains.Usage.CLIENT if setup.is_server else chains.Usage.SERVER
        self._setup = setup
        self._trusted = trusted
        self.revocations = revocations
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
        verified = Verified(sent, chains.find_path(sent, self._trusted, self.usage, time))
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

    def check_identity(self, verified: Verified, host: str) -> None:
        """Check revocation and the allowed names, and that a server's certificate is valid for `host`."""
        if self.revocations is not None and self._setup.is_server:
            self.revocations.check(verified.sent, self._trusted)
        else:
            self.check_not_revoked(verified)  # a damaged list must not keep a member from reaching its peers
        leaf = verified.sent[0]
        if not self._setup.is_server and not has_name(leaf.data, host):
            hosts, addresses = alternative_names(leaf.data)
            names = ", ".join([*hosts, *addresses]) or "no names"
            raise BadCertificate(f"certificate {leaf} is valid for {names}, not for {host}")
        check_allowed(leaf, self._setup.allowed_common_names, self._setup.allowed_hosts)

    def check_not_revoked(self, verified: Verified) -> None:
        """Check only what the last usable revocation list says. An expired certificate passes."""
        if self.revocations is not None:
            self.revocations.poll()
            self.revocations.check_known(verified.sent, self._trusted, is_client=self._setup.is_server)


def check_allowed(leaf: der.Certificate, common_names: Sequence[str], hosts: Sequence[str]) -> None:
    """Raise `BadCertificate` unless the certificate matches an entry of each list that is not empty."""
    if common_names and (name := common_name(leaf.data)) not in common_names:
        raise BadCertificate(
            f"client certificate authentication failed: the common name {name!r} is not among "
            f"the allowed ones ({', '.join(common_names)})"
        )
    if hosts and not any(has_name(leaf.data, host) for host in hosts):
        raise BadCertificate(
            f"client certificate authentication failed: certificate {leaf} has none of "
            f"the allowed host names ({', '.join(hosts)})"
        )
