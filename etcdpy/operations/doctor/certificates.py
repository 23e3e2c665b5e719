"""Verifies server certificates, and collects the certificates whose expiry doctor checks."""

import datetime
import ssl
from collections.abc import Iterable

from etcdpy.net.tls import der, openssl
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.chains import check_validity
from etcdpy.net.tls.files import read_authorities, read_certificates, read_key_pair
from etcdpy.net.tls.issuers import with_issuers
from etcdpy.net.tls.settings import BadTls, Setup
from etcdpy.net.tls.verifier import Verifier
from etcdpy.operations.doctor.causes import ConnectionFailed, FailureCause
from etcdpy.operations.doctor.observations import Certificate
lazy from etcdpy.client.settings import Tls
lazy from etcdpy.net.tls.settings import Source


def unverified_context(tls: Tls | None) -> ssl.SSLContext:
    """Return a context with the client certificate, if any. The caller must `verify`. Raises BadTls."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if tls is not None and tls.cert is not None:
        openssl.load_key_pair(context, read_key_pair(tls.cert, tls.key or tls.cert))
    return context


def verify(connection: ssl.SSLSocket, tls: Tls, host: str) -> None:
    """Verify the server's certificate as a member would. Raises ConnectionFailed or BadTls."""
    trusted = openssl.system_authorities() if tls.ca is None else read_authorities(tls.ca)
    verifier = Verifier(Setup(is_server=False), trusted, None)
    chain = _shown_chain(connection, trusted)
    try:
        verified = verifier.verify(openssl.received_chain(connection))
    except BadCertificate as error:
        if dates := bad_dates(chain):
            raise ConnectionFailed(FailureCause.SERVER_CERTIFICATE_DATES, dates) from error
        if chain and ("unknown authority" in str(error) or "signature" in str(error)):
            issuer = f'it is issued by "{der.name_text(chain[0].issuer)}"'
            raise ConnectionFailed(FailureCause.UNKNOWN_CA, issuer) from error
        raise ConnectionFailed(FailureCause.TLS_FAILED, str(error)) from error
    try:
        verifier.check_identity(verified, host)
    except BadCertificate as error:
        raise ConnectionFailed(FailureCause.WRONG_HOST_NAME, str(error)) from error


def server_certificates(connection: ssl.SSLSocket, tls: Tls) -> tuple[Certificate, ...]:
    """Return the server's certificate and its issuers, taken from the handshake and the client's CA file."""
    return _observed(_shown_chain(connection, read_if_possible(tls.ca)))


def _shown_chain(connection: ssl.SSLSocket, trusted: tuple[der.Certificate, ...]) -> list[der.Certificate]:
    try:
        own, *others = map(der.decode_certificate, openssl.received_chain(connection))
    except BadCertificate, ValueError:
        return []
    return with_issuers(own, (*others, *trusted))


def certificates_in(source: Source | None, authorities: Source | None = None) -> tuple[Certificate, ...]:
    """Return the first certificate in `source`, and its issuers from `source` and `authorities`."""
    own = read_if_possible(source)
    return _observed(with_issuers(own[0], (*own[1:], *read_if_possible(authorities)))) if own else ()


def read_if_possible(source: Source | None) -> tuple[der.Certificate, ...]:
    """Return the certificates in a file. An invalid file yields none; connecting will report the error."""
    try:
        return read_certificates(source) if source else ()
    except BadTls:
        return ()


def bad_dates(chain: Iterable[der.Certificate]) -> str:
    """Describe the first certificate that is expired or not yet valid; return "" if there is none."""
    try:
        check_validity(chain, datetime.datetime.now(datetime.UTC))
    except BadCertificate as error:
        return str(error)
    return ""


def _observed(certificates: Iterable[der.Certificate]) -> tuple[Certificate, ...]:
    return tuple(
        Certificate(der.name_text(certificate.subject), certificate.not_after.timestamp())
        for certificate in certificates
    )
