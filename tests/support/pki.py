"""A certificate authority for tests: certificates of servers and clients, revocation lists."""

import datetime
import ipaddress
import ssl
from dataclasses import dataclass
from typing import TYPE_CHECKING

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
    Validity = tuple[datetime.timedelta, datetime.timedelta]

HOUR = datetime.timedelta(hours=1)
ONE_DAY = (-HOUR, 24 * HOUR)
ECDSA_SHA256 = bytes.fromhex("300a06082a8648ce3d040302")


@dataclass(frozen=True)
class Identity:
    """A certificate with its key, as files."""

    cert: Path
    key: Path
    certificate: x509.Certificate

    @property
    def server_flags(self) -> tuple[str, str]:
        """Flags with which a server uses this certificate on its client port."""
        return f"--cert-file={self.cert}", f"--key-file={self.key}"

    @property
    def serial(self) -> int:
        return self.certificate.serial_number


class Authority:
    """Issues certificates and writes them to `directory`. Its own certificate is `ca.pem`.

    With a `parent` it is an intermediate authority. `serial` is the serial number of its own certificate.
    `validity` is the start and the end of that and of the issued certificates, relative to now.
    """

    def __init__(
        self,
        directory: Path,
        name: str = "test CA",
        parent: Authority | None = None,
        serial: int = 0,
        validity: Validity = ONE_DAY,
    ) -> None:
        self.validity = validity
        self.directory = directory
        directory.mkdir(parents=True, exist_ok=True)
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        issuer = parent or self
        self.certificate = (
            _builder(self._name, issuer._name, self._key, validity, serial)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .add_extension(_usage(ca=True), critical=True)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer._key.public_key()), critical=False
            )
            .sign(issuer._key, hashes.SHA256())
        )
        self.ca = directory / "ca.pem"
        self.ca.write_bytes(_pem(self.certificate))

    def server(self, name: str = "server", hosts: Iterable[str] = ("localhost", "127.0.0.1")) -> Identity:
        return self._issue(name, hosts, ExtendedKeyUsageOID.SERVER_AUTH)

    def client(self, name: str = "client", hosts: Iterable[str] = ()) -> Identity:
        return self._issue(name, hosts, ExtendedKeyUsageOID.CLIENT_AUTH)

    def member(self, name: str = "member", hosts: Iterable[str] = ("localhost", "127.0.0.1")) -> Identity:
        """Issue a certificate for the peer port. A member uses the same one as a server and as a client."""
        return self._issue(name, hosts, ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)

    def peer_flags(self, identity: Identity) -> tuple[str, ...]:
        """Return flags for mutual TLS between members, for the member with this identity."""
        return (
            f"--peer-cert-file={identity.cert}",
            f"--peer-key-file={identity.key}",
            f"--peer-trusted-ca-file={self.ca}",
            "--peer-client-cert-auth",
        )

    def rsa_server(self, name: str = "rsa") -> Identity:
        key = rsa.generate_private_key(65537, 2048)
        return self._issue(name, ("localhost", "127.0.0.1"), ExtendedKeyUsageOID.SERVER_AUTH, key=key)

    def _issue(
        self, name: str, hosts: Iterable[str], *usages: x509.ObjectIdentifier, key: Key | None = None
    ) -> Identity:
        key = key or ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)] if name else [])
        builder = (
            _builder(subject, self._name, key, self.validity)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False
            )
        )
        names = [_general_name(host) for host in hosts]
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        certificate = builder.sign(self._key, hashes.SHA256())
        return self.write(name, certificate, key)

    def with_subject(self, *groups: Iterable[tuple[int, bytes]]) -> Identity:
        """Issue a member's certificate with a subject that `cryptography` would not write.

        Each group is a relative distinguished name. It has common names, each as string type and content.
        """
        identity = self.member("subject")
        oid = _element(0x06, b"\x55\x04\x03")
        sets = (b"".join(_element(0x30, oid + _element(*name)) for name in group) for group in groups)
        subject = _element(0x30, b"".join(_element(0x31, one) for one in sets))
        fields = identity.certificate.tbs_certificate_bytes[4:]  # without tag and length
        signed = _element(0x30, fields.replace(identity.certificate.subject.public_bytes(), subject))
        signature = _element(0x03, b"\0" + self._key.sign(signed, ec.ECDSA(hashes.SHA256())))
        identity.cert.write_text(ssl.DER_cert_to_PEM_cert(_element(0x30, signed + ECDSA_SHA256 + signature)))
        return identity

    def write(self, name: str, certificate: x509.Certificate, key: Key) -> Identity:
        identity = Identity(self.directory / f"{name}.pem", self.directory / f"{name}.key", certificate)
        identity.cert.write_bytes(_pem(certificate))
        identity.key.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
        return identity

    def revoke(self, *identities: Identity | Authority, name: str = "revoked.crl", der: bool = False) -> Path:
        """Write a revocation list of these certificates and return its path."""
        now = datetime.datetime.now(datetime.UTC)
        builder = (
            x509.CertificateRevocationListBuilder()
            .issuer_name(self._name)
            .last_update(now - HOUR)
            .next_update(now + HOUR)
        )
        for identity in identities:
            serial = identity.certificate.serial_number
            revoked = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(now)
            builder = builder.add_revoked_certificate(revoked.build())
        encoding = serialization.Encoding.DER if der else serialization.Encoding.PEM
        path = self.directory / name
        path.write_bytes(builder.sign(self._key, hashes.SHA256()).public_bytes(encoding))
        return path

    def trust(self, identity: Identity | None = None, alpn: Iterable[str] = ()) -> ssl.SSLContext:
        """Return a client context that trusts this authority. Its certificate is `identity`, if given."""
        context = ssl.create_default_context(cafile=str(self.ca))
        if identity is not None:
            context.load_cert_chain(identity.cert, identity.key)
        protocols = list(alpn)
        if protocols:
            context.set_alpn_protocols(protocols)
        return context


def _builder(
    subject: x509.Name, issuer: x509.Name, key: Key, validity: Validity, serial: int = 0
) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(serial or x509.random_serial_number())
        .not_valid_before(now + validity[0])
        .not_valid_after(now + validity[1])
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _element(tag: int, content: bytes) -> bytes:
    """Encode a DER element of less than 64 KiB."""
    size = len(content)
    length = (
        bytes([size]) if size < 0x80 else bytes([0x81, size]) if size < 0x100 else b"\x82" + size.to_bytes(2)
    )
    return bytes([tag]) + length + content


def _usage(*, ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=ca,
        crl_sign=ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)
