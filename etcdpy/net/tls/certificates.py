"""Creates certificates: the self-signed ones of `--auto-tls`, and the parts that Compose shares with them."""

import datetime
import ipaddress
from collections.abc import Iterable
lazy from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from etcdpy.foundation.paths import is_present
from etcdpy.foundation.private_files import replace_file

CERT_NAME = "cert.pem"
KEY_NAME = "key.pem"
DAYS_PER_YEAR = 365


class BadCertificate(Exception):
    """A certificate cannot be created, read or accepted, or a revocation list is malformed."""


class FlawedChain(BadCertificate):
    """A chain has a flaw that OpenSSL accepts but etcd rejects, so `openssl verify` does not reveal it."""


def make_self_signed(directory: Path, hosts: Iterable[str], validity_years: int) -> tuple[Path, Path]:
    """Return the paths of the certificate and the key in `directory`, creating the files if needed.

    Raises:
        BadCertificate: `validity_years` is not positive.
        OSError: the directory is not writable.
    """
    cert_path = (directory / CERT_NAME).absolute()
    key_path = (directory / KEY_NAME).absolute()
    if is_present(cert_path) and is_present(key_path):
        return cert_path, key_path
    if validity_years <= 0:
        raise BadCertificate("selfSignedCertValidity is invalid,it should be greater than 0")
    # P-256 signs ten times faster than etcd's P-521, and signing dominates the cost of a handshake.
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = _self_signed(key, set(hosts), validity_years)
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    replace_file(key_path, key_pem(key, serialization.PrivateFormat.TraditionalOpenSSL), 0o600)
    replace_file(cert_path, certificate.public_bytes(serialization.Encoding.PEM), 0o644)
    return cert_path, key_path


def _self_signed(key: ec.EllipticCurvePrivateKey, hosts: set[str], validity_years: int) -> x509.Certificate:
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "etcd")])
    now = datetime.datetime.now(datetime.UTC)
    builder = (
        begin_certificate(name, key, now, enciphers=True)
        .issuer_name(name)
        .not_valid_after(now + datetime.timedelta(days=DAYS_PER_YEAR * validity_years))
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    )
    if hosts:
        names = [_general_name(host) for host in sorted(hosts)]
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder.sign(key, hashes.SHA256())


def begin_certificate(
    subject: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    start: datetime.datetime,
    *,
    is_ca: bool = False,
    enciphers: bool = False,
) -> x509.CertificateBuilder:
    """Return a builder that still needs the issuer, the end of the validity and the hosts."""
    usage = x509.KeyUsage(
        digital_signature=True,
        key_encipherment=enciphers,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .add_extension(usage, critical=True)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
    )


def key_pem(
    key: ec.EllipticCurvePrivateKey, form: serialization.PrivateFormat = serialization.PrivateFormat.PKCS8
) -> bytes:
    return key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
