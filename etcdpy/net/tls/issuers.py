"""Finds the issuers of a certificate by name, without verifying them, in order to report their dates."""

lazy from etcdpy.net.tls import der


def with_issuers(first: der.Certificate, candidates: tuple[der.Certificate, ...]) -> list[der.Certificate]:
    """Return a certificate and its issuers, matched by name. For a renewed CA, use the latest expiry."""
    chain = [first]
    while issuers := [candidate for candidate in candidates if candidate.subject == chain[-1].issuer]:
        issuer = max(issuers, key=lambda candidate: candidate.not_after)
        if issuer in chain:
            break
        chain.append(issuer)
    return chain
