"""Decides whether the certificates of the other side are accepted: chain, revocation and names."""

from __future__ import annotations

import datetime
from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcdpy.tls import chains, der
from etcdpy.tls.certificates import BadCertificate
from etcdpy.tls.identity import (
    alternative_names,
    common_name,
    decode,
    has_host_as_common_name,
    has_name,
    is_address,
)
from etcdpy.tls.signatures import check_strength

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.tls.chains import CertificatePath
    from etcdpy.tls.identity import RevocationLists
    from etcdpy.tls.settings import Setup

# Verified chains that are remembered, so that a client's next handshake needs no signature check.
CHAINS_MAX = 1024
# Limits for the time that a stranger's chain takes to parse. Honest ones have up to four certificates.
CHAIN_LENGTH_MAX, CHAIN_BYTES_MAX = 16, 32 * 1024

Chain = tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Verified:
    """An accepted chain. `flaw` says why etcd refuses it, if only OpenSSL's rules accept it."""

    sent: tuple[der.Certificate, ...]
    path: CertificatePath
    flaw: str = ""


def now() -> datetime.datetime:
    """Return the time at which certificates have to be valid."""
    return datetime.datetime.now(datetime.UTC)


class Verifier:
    """Verifies chains against one version of the CA file. All methods raise `BadCertificate`.

    Args:
        warn: called for a certificate that etcd refuses and that is accepted.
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
        """Verify a chain by etcd's rules. One that was accepted before is only checked for its times."""
        time = now()
        known = self._verified.get(chain)
        if known is not None and all(one.not_before <= time <= one.not_after for one in known.path):
            return known
        if len(chain) > CHAIN_LENGTH_MAX or sum(map(len, chain)) > CHAIN_BYTES_MAX:
            raise BadCertificate("the certificate chain is too long")
        sent = tuple(map(decode, chain))
        verified = Verified(sent, chains.find_path(sent, self._trusted, self.usage, time))
        # The sender has not proven its key yet. It must not fill the memory with chains that it has padded.
        is_padded = len(sent) > len(verified.path) + 1 or any(
            one not in verified.path and one not in self._trusted for one in sent
        )
        return verified if is_padded else self._remember(chain, verified)

    def tolerate(self, chain: Chain, openssl_path: Chain, flaw: str) -> Verified:
        """Accept a chain that only OpenSSL has verified, unless it exceeds a limit that a CA has set."""
        path = tuple(map(decode, openssl_path))
        chains.check_restrictions(path, self.usage, now())
        check_strength(path)
        verified = Verified(tuple(map(decode, chain)), path, flaw)
        self._accept_flaw(flaw)
        return self._remember(chain, verified)

    def _remember(self, chain: Chain, verified: Verified) -> Verified:
        if len(self._verified) >= CHAINS_MAX:
            del self._verified[next(iter(self._verified))]
        self._verified[chain] = verified
        return verified

    def needs_openssl(self, verified: Verified, host: str) -> bool:
        """Return whether a chain has a flaw, so that OpenSSL has to verify it against the whole CA file.

        Only OpenSSL applies name constraints to a common name.
        """
        leaf = verified.sent[0].data
        return bool(verified.flaw) or (not self._setup.is_server and has_host_as_common_name(leaf, host))

    def check_identity(self, verified: Verified, host: str) -> None:
        """Check revocation and the allowed names, and that a server's certificate is valid for `host`."""
        setup, leaf = self._setup, verified.sent[0]
        if self._revocations is not None:
            self._revocations.check(verified.sent, self._trusted)
        if not setup.is_server:
            self._check_host(leaf, host)
        if setup.allowed_common_names and (name := common_name(leaf.data)) not in setup.allowed_common_names:
            raise BadCertificate(
                f"client certificate authentication failed: the common name {name!r} is not among "
                f"the allowed ones ({', '.join(setup.allowed_common_names)})"
            )
        # With the dot, a name matches whether or not the certificate has one.
        allowed = [one if is_address(one) else one.removesuffix(".") + "." for one in setup.allowed_hosts]
        if allowed and not any(has_name(leaf.data, one) for one in allowed):
            raise BadCertificate(
                f"client certificate authentication failed: certificate {leaf} has none of "
                f"the allowed host names ({', '.join(setup.allowed_hosts)})"
            )

    def _check_host(self, leaf: der.Certificate, host: str) -> None:
        if has_name(leaf.data, host):
            return
        if not has_host_as_common_name(leaf.data, host):
            hosts, addresses = alternative_names(leaf.data)
            names = ", ".join([*hosts, *addresses]) or "no names"
            raise BadCertificate(f"certificate {leaf} is valid for {names}, not for {host}")
        self._accept_flaw(
            f"certificate {leaf} has {host} only as its common name, not as an alternative name"
        )

    def _accept_flaw(self, flaw: str) -> None:
        if self._setup.is_strict:
            raise BadCertificate(flaw)
        self._warn(flaw)
