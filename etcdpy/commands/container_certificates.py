"""The one-shot service of `docker-compose.yml`, which creates a CA and the members' certificates.

    DIRECTORY/ca.pem              the CA's certificate, for clients
    DIRECTORY/ca-key.pem          its key, which no member can see
    DIRECTORY/MEMBER/ca.pem       a copy of the CA's certificate
    DIRECTORY/MEMBER/server.pem   the key and the certificate of the client port
    DIRECTORY/MEMBER/peer.pem     those of the peer port

A key shares a file with its certificate, so that one rename replaces both under a running member.
A cluster may run for years without a renewal, so the certificates are valid for as long as the CA.
"""

import argparse
import datetime
import ipaddress
import os
import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from etcdpy.commands.container import clone_memory
from etcdpy.commands.container.legacy import mark_secure_volumes
from etcdpy.commands.container.member_files import CA_FILE, MEMBER_USER, PEER_FILE, PEER_NAME, SERVER_FILE
from etcdpy.foundation.paths import is_present, is_taken, list_directory
from etcdpy.foundation.private_files import replace_file
from etcdpy.foundation.systems import locks
from etcdpy.foundation.text_input import split_list
from etcdpy.net.tls.certificates import begin_certificate, key_pem

CA_KEY_FILE = "ca-key.pem"
CA_LIFETIME: Final = datetime.timedelta(days=3650)
# Certificates are backdated, because a client's clock may be behind.
CLOCK_SKEW: Final = datetime.timedelta(hours=1)
LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
HOST_NAME: Final = re.compile(r"(\*\.)?[\w-]+(\.[\w-]+)*", re.ASCII)
MEMBER_NAME: Final = re.compile(r"[\w-]{1,64}", re.ASCII)
SERVER: Final = (ExtendedKeyUsageOID.SERVER_AUTH,)
PEER: Final = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
PEM: Final = serialization.Encoding.PEM


class CannotIssue(Exception):
    """A name or the CA is unusable. The message says what to do."""


@dataclass(frozen=True)
class Authority:
    """A CA. `pem` is its whole certificate file, which lists further CAs during a rotation."""

    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
    certificate: x509.Certificate
    pem: bytes

    def issue(
        self, name: str, hosts: Sequence[x509.GeneralName], usages: Sequence[x509.ObjectIdentifier]
    ) -> bytes:
        """Return a new key and its certificate, as the contents of one PEM file."""
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = (
            _builder(name, key, is_ca=False)
            .issuer_name(self.certificate.subject)
            .not_valid_after(self.certificate.not_valid_after_utc)
            .add_extension(self._key_identifier(), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(x509.SubjectAlternativeName(dict.fromkeys(hosts)), critical=False)
            .sign(self.key, hashes.SHA256())
        )
        return key_pem(key) + certificate.public_bytes(PEM)

    def _key_identifier(self) -> x509.AuthorityKeyIdentifier:
        for extension in self.certificate.extensions:
            if isinstance(extension.value, x509.SubjectKeyIdentifier):
                return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(extension.value)
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit code."""
    parser = argparse.ArgumentParser(description="Create a CA once, and issue the members' certificates.")
    parser.add_argument("directory", type=Path)
    parser.add_argument("--members", type=split_list, required=True, help="the members' names")
    parser.add_argument("--hosts", type=split_list, default=(), help="further names that clients connect to")
    parser.add_argument("--user", type=int, default=MEMBER_USER, help="the Unix user id of the members")
    parser.add_argument("--owner-of", type=Path, help="a file whose owner gets the directory")
    parser.add_argument("--memory", type=Path, help="where the clone remembers its volumes")
    options = parser.parse_args(argv)
    try:
        if options.owner_of is not None:
            _make_private(options.directory, options.owner_of.stat().st_uid)
        if options.memory is not None:
            is_new = not any(is_taken(folder / PEER_FILE) for folder in list_directory(options.directory))
            clone_memory.prepare(options.memory, options.directory.stat().st_uid, is_new=is_new)
        renew(options.directory, options.members, options.hosts, options.user)
    except (CannotIssue, OSError) as error:
        sys.stderr.write(f"Error: {error}\n")
        return 1
    return 0


def renew(directory: Path, members: Sequence[str], hosts: Sequence[str], user: int) -> None:
    """Issue new certificates to all members. Raises CannotIssue before it changes a file, or OSError."""
    for member in members:
        if not MEMBER_NAME.fullmatch(member):
            raise CannotIssue(f"{member!r} is not a member's name: use letters, digits and hyphens")
    shared = [name for host in (*LOCAL_HOSTS, *hosts) if (name := _general_name(host)) is not None]
    lock = os.open(directory, os.O_RDONLY)
    try:
        locks.lock(lock, is_shared=False, waits=True)  # two first runs at once would create two CAs
        if not _has_authority(directory):
            _create_authority(directory)
        authority = _read_authority(directory)
        for member in members:
            own = x509.DNSName(member)
            folder = directory / member
            folder.mkdir(exist_ok=True)
            folder.chmod(0o755)
            os.chown(folder, directory.stat().st_uid, -1)
            mark_secure_volumes(folder, os.environ)
            _write(folder / CA_FILE, authority.pem, 0o644)
            names = [own, *shared, *_names_in(folder / SERVER_FILE)]
            _write(folder / SERVER_FILE, authority.issue(member, names, SERVER), 0o600, user)
            _write(folder / PEER_FILE, authority.issue(PEER_NAME, [own], PEER), 0o600, user)
    finally:
        os.close(lock)
    expiry = authority.certificate.not_valid_after_utc
    sys.stdout.write(f"Issued certificates to {', '.join(members)}, valid until {expiry:%F}\n")


def _names_in(path: Path) -> list[x509.GeneralName]:
    """Return the hosts of the certificate that is being renewed, which clients may be using.

    `--hosts` may lack them: Compose starts an existing container with the settings that it was created with.
    """
    try:
        extensions = x509.load_pem_x509_certificate(path.read_bytes()).extensions
        return list(extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except FileNotFoundError, ValueError, x509.ExtensionNotFound:
        return []


def _has_authority(directory: Path) -> bool:
    """Return whether there is any trace of a CA. A new CA would lock out all clients of the old one."""
    copies = (folder / CA_FILE for folder in list_directory(directory))
    return any(map(is_taken, (directory / CA_FILE, directory / CA_KEY_FILE, *copies)))


def _create_authority(directory: Path) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    # The random part tells two CAs apart while one replaces the other.
    name = f"etcdpy CA {os.urandom(4).hex()}"
    certificate = (
        _builder(name, key, is_ca=True)
        .issuer_name(_subject(name))
        .not_valid_after(_now() + CA_LIFETIME)
        .sign(key, hashes.SHA256())
    )
    _write(directory / CA_KEY_FILE, key_pem(key), 0o600)
    _write(directory / CA_FILE, certificate.public_bytes(PEM), 0o644)
    sys.stdout.write(f"Created a CA. Clients that use TLS need {CA_FILE}\n")


def _read_authority(directory: Path) -> Authority:
    advice = f"Restore both files. To start over with a new CA, delete them and */{CA_FILE}"
    for name in (CA_FILE, CA_KEY_FILE):
        if not is_present(directory / name):
            raise CannotIssue(f"there is a CA, but {name} is missing. {advice}")
    pem = (directory / CA_FILE).read_bytes()
    try:
        certificates = x509.load_pem_x509_certificates(pem)
    except ValueError:
        raise CannotIssue(f"{CA_FILE} is not a PEM certificate. {advice}") from None
    try:
        key = serialization.load_pem_private_key((directory / CA_KEY_FILE).read_bytes(), None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise CannotIssue(f"{CA_KEY_FILE} is not a PEM key without a passphrase. {advice}") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise CannotIssue(f"{CA_KEY_FILE} must be an ECDSA or RSA key")
    matching = [certificate for certificate in certificates if certificate.public_key() == key.public_key()]
    if not matching:
        raise CannotIssue(f"{CA_KEY_FILE} is not the key of {CA_FILE}. {advice}")
    certificate = max(matching, key=lambda certificate: certificate.not_valid_after_utc)
    if certificate.not_valid_after_utc <= _now():
        raise CannotIssue(f"{CA_FILE} expired on {certificate.not_valid_after_utc:%F}; replace the CA")
    # The members get only the certificates, even if the file also contains the key.
    return Authority(
        key, certificate, b"".join(certificate.public_bytes(PEM) for certificate in certificates)
    )


def _builder(name: str, key: ec.EllipticCurvePrivateKey, *, is_ca: bool) -> x509.CertificateBuilder:
    builder = begin_certificate(_subject(name), key, _now() - CLOCK_SKEW, is_ca=is_ca)
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)


def _general_name(host: str) -> x509.GeneralName | None:
    """Return the certificate's entry for a host; None for 0.0.0.0 and ::, which no client connects to."""
    try:
        address = ipaddress.ip_address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        if not HOST_NAME.fullmatch(host):
            raise CannotIssue(
                f"{host!r} is not a host name or an IP address. Separate hosts with commas, "
                "and leave out schemes and ports"
            ) from None
        return x509.DNSName(host)
    return None if address.is_unspecified else x509.IPAddress(address)


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


def _write(path: Path, data: bytes, mode: int, user: int | None = None) -> None:
    """Replace a file. By default it belongs to the directory's owner, who need not be root to copy it."""
    replace_file(path, data, mode, path.parent.stat().st_uid if user is None else user)


def _make_private(directory: Path, owner: int) -> None:
    """Give a directory that Docker has created for root to the project's owner, and keep other users out."""
    if directory.stat().st_uid == 0:
        os.chown(directory, owner, -1)
    directory.chmod(0o700)


if __name__ == "__main__":
    raise SystemExit(main())
