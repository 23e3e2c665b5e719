"""Reads certificates and keys from PEM files, for the server, the proxies and the client.

An unusable file raises `BadTls`, with a message that names the file, the cause and the remedy. The content is
re-encoded as standard PEM, because OpenSSL and grpcio each reject some files that etcd accepts.
"""

import base64
import binascii
import codecs
import os
import re
import ssl
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from etcdpy.foundation.systems.shells import SHELL
from etcdpy.net.tls import der
from etcdpy.net.tls.private_file import as_file
from etcdpy.net.tls.settings import BadTls, FileContent, Source

type Warn = Callable[[str], None]

# File size limit, larger than any CA bundle. It keeps a path such as /dev/zero from exhausting memory.
FILE_BYTES_MAX = 16 << 20
READ_BYTES_MAX = FILE_BYTES_MAX + 1
_BEGIN = re.compile(rb"^-----BEGIN ([^\r\n-]+)-----[ \t]*\r?\n", re.MULTILINE)
_HEADER = re.compile(rb"^.*:.*$", re.MULTILINE)
# PEM labels that OpenSSL accepts for certificates but Go does not.
_OLD_LABELS = ("X509 CERTIFICATE", "TRUSTED CERTIFICATE")
_TRUSTED_USES = der.SEQUENCE
_REJECTED_USES = 0xA0
_KEY_LABELS = {
    der.SEQUENCE: "PRIVATE KEY",
    der.OCTET_STRING: "EC PRIVATE KEY",
    der.INTEGER: "RSA PRIVATE KEY",
}
_SWAPPED = "check whether the certificate and the key are swapped"
_COPY_AGAIN = "copy the file again from its source"


class MissingFile(BadTls, FileNotFoundError):
    """A certificate or key file does not exist."""


class ForbiddenFile(BadTls, PermissionError):
    """This process lacks permission to read a certificate or key file."""


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate chain, leaf first, and the leaf's private key."""

    certificates: tuple[der.Certificate, ...]
    key_pem: bytes = field(repr=False)


def read_certificates(source: Source, warn: Warn = lambda text: None) -> tuple[der.Certificate, ...]:
    """Return the certificates in a file, which must have at least one. Call `warn` for tolerated flaws."""
    return _certificates(_PemFile(source, "certificate", warn))


def read_authorities(
    source: Source, warn: Warn = lambda text: None, use: bytes | None = None
) -> tuple[der.Certificate, ...]:
    """Return the certificates in a CA file, which must contain at least one.

    Args:
        use: the OID of an extended key usage. CAs whose OpenSSL trust settings allow only other purposes are
            omitted.
    """
    file = _PemFile(source, "CA", warn)
    certificates = _certificates(file, use)
    for label in sorted({block.label for block in file.blocks if not block.label.endswith("CERTIFICATE")}):
        file.warn(f"also contains a block {label}, which etcd refuses", "keep only the certificates in it")
    return certificates


def read_key_pair(cert: Source, key: Source, warn: Warn = lambda text: None) -> KeyPair:
    """Return a certificate chain and its key, which may be in the same file."""
    cert_file = _PemFile(cert, "certificate", warn)
    certificates = _certificates(cert_file)
    key_file = _PemFile(key, "key", warn)
    label, content = _private_key(key_file)
    pair = KeyPair(certificates, encode_pem(label, content))
    try:
        private = serialization.load_der_private_key(content, None, unsafe_skip_rsa_key_validation=True)
    except ValueError, TypeError, UnsupportedAlgorithm:
        # Unlike `cryptography`, OpenSSL and Go also read three-prime RSA keys and EC keys from old tools.
        _check_match(cert_file, key_file, [_matches_in_openssl(pair, key_file)])
    else:
        _check_match(
            cert_file, key_file, [_has_key(certificate, private.public_key()) for certificate in certificates]
        )
    return pair


def read_as_pem(
    ca: Source | None, cert: Source | None, key: Source | None
) -> tuple[bytes | None, bytes | None, bytes | None]:
    """Return a client's CAs, certificate and key as standard PEM, with None for any that is not given."""
    authorities = None if ca is None else certificates_pem(read_authorities(ca, use=der.SERVER_AUTH))
    if cert is None:
        return authorities, None, None
    pair = read_key_pair(cert, cert if key is None else key)
    return authorities, certificates_pem(pair.certificates), pair.key_pem


def certificates_pem(certificates: Iterable[der.Certificate]) -> bytes:
    """Return certificates as PEM."""
    return b"".join(encode_pem("CERTIFICATE", certificate.data) for certificate in certificates)


def encode_pem(label: str, content: bytes) -> bytes:
    """Return one PEM block."""
    text = base64.b64encode(content).decode()
    lines = (text[start : start + 64] for start in range(0, len(text), 64))
    return "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----\n"]).encode()


@dataclass(frozen=True, slots=True)
class _Block:
    """A PEM block. `content` is None if the block is corrupt."""

    label: str
    line: int
    is_encrypted: bool
    content: bytes | None = field(repr=False)


class _PemFile:
    """A parsed PEM file, with helpers to build errors and warnings that name it."""

    def __init__(self, source: Source, kind: str, warn: Warn) -> None:
        self._warn = warn
        self.path = "FILE" if isinstance(source, bytes) else str(source)
        if "-----BEGIN " in self.path:  # do not leak a private key in the error message
            raise BadTls(f"the {kind} is PEM text where a path is expected; give the path of a file")
        self.name = f"the {kind} data" if isinstance(source, bytes) else f"{kind} file {source}"
        self.data = source if isinstance(source, bytes) else self._read(source)
        if codecs.BOM_UTF8 + b"-----BEGIN " in self.data:
            self.warn("has a byte order mark, after which etcd skips a block", "save it as UTF-8 without BOM")
        self.blocks = _blocks(self.data.replace(codecs.BOM_UTF8, b""))

    def _read(self, source: str | Path | FileContent) -> bytes:
        file = source if isinstance(source, FileContent) else FileContent.read(Path(source), READ_BYTES_MAX)
        data = file.data
        if isinstance(data, FileNotFoundError):
            where = "" if file.path.is_absolute() else f", which is relative to {Path.cwd()}"
            raise MissingFile(f"{self.name} does not exist; check the path{where}") from data
        # Windows refuses to open a directory with a `PermissionError`.
        if isinstance(data, OSError) and os.path.isdir(file.path):
            raise self.error("is a directory", "give the path of the PEM file") from data
        if isinstance(data, PermissionError):
            remedy = "let the user of this process read the file and enter its directories"
            raise ForbiddenFile(f"{self.name} cannot be read: permission denied; {remedy}") from data
        if not isinstance(data, bytes):
            reason = getattr(data, "strerror", None) or str(data)
            raise self.error(f"cannot be read: {reason.lower()}", "check the path") from data
        if len(data) > FILE_BYTES_MAX:
            raise self.error(f"is larger than {FILE_BYTES_MAX >> 20} MiB", "give the path of the PEM file")
        return data

    def error(self, cause: str, remedy: str) -> BadTls:
        return BadTls(f"{self.name} {cause}; {remedy}")

    def warn(self, cause: str, remedy: str) -> None:
        self._warn(f"{self.name} {cause}; {remedy}")


def _blocks(data: bytes) -> list[_Block]:
    blocks = []
    line = 1
    before, *parts = _BEGIN.split(data)
    for label, rest in zip(parts[::2], parts[1::2], strict=True):
        line += before.count(b"\n")
        before = rest + b"\n"
        body, end, after = rest.partition(b"-----END " + label + b"-----")
        content = None
        if end and not after.partition(b"\n")[0].strip():
            try:
                content = base64.b64decode(b"".join(_HEADER.sub(b"", body).split()), validate=True)
            except binascii.Error:
                pass
        is_encrypted = label.startswith(b"ENCRYPTED") or b"4,ENCRYPTED" in body
        blocks.append(_Block(label.decode("ascii", "replace"), line, is_encrypted, content))
    return blocks


def _certificates(file: _PemFile, use: bytes | None = None) -> tuple[der.Certificate, ...]:
    blocks = [block for block in file.blocks if block.label in ("CERTIFICATE", *_OLD_LABELS)]
    if not blocks:
        raise file.error(*_why_missing(file, "certificate"))
    decoded = [_certificate(file, block) for block in blocks]
    for block, certificate in zip(blocks, decoded, strict=True):
        if certificate is None:
            cause, remedy = _why_damaged(file, block)
            if not any(decoded):
                raise file.error(cause, remedy)
            file.warn(f"{cause}, which is skipped", remedy)  # as in Go
    found = [
        (certificate, _marks(block))
        for block, certificate in zip(blocks, decoded, strict=True)
        if certificate is not None
    ]
    trusted = tuple(
        certificate
        for certificate, marks in found
        if use is None or _is_trusted_for(use, certificate, marks, file)
    )
    if not trusted:
        raise file.error("marks its CAs as trusted only for other uses", "give the CA of the other side")
    return trusted


def _is_trusted_for(
    use: bytes, authority: der.Certificate, marks: dict[int, set[bytes]], file: _PemFile
) -> bool:
    uses = {use, der.ANY_USAGE}
    # Omitting a rejected CA is not enough, because the remote end could still send it.
    if uses & marks.get(_REJECTED_USES, set()):
        raise file.error(f"marks {authority} as not trusted", "remove that certificate from the file")
    return bool(uses & marks.get(_TRUSTED_USES, uses))


def _certificate(file: _PemFile, block: _Block) -> der.Certificate | None:
    try:
        first, *_ = der.decode_elements(block.content or b"")
        certificate = der.decode_certificate(der.encode_element(*first))
        _marks(block)
    except ValueError:
        return None
    if block.label in _OLD_LABELS:
        cause = f"has the label {block.label} in line {block.line}, which etcd does not read"
        file.warn(cause, f"convert it with {_openssl(file, 'x509')}")
    return certificate


def _marks(block: _Block) -> dict[int, set[bytes]]:
    """Return the trusted and rejected purposes that OpenSSL appends to a certificate. Raises `ValueError`."""
    _, *marks = der.decode_elements(block.content or b"")
    lists = (element for _, content in marks for element in der.decode_elements(content))
    return {
        tag: {oid for _, oid in der.decode_elements(uses)}
        for tag, uses in lists
        if tag in (_TRUSTED_USES, _REJECTED_USES)
    }


def _private_key(file: _PemFile) -> tuple[str, bytes]:
    """Return the label and content of the first key. As in Go, the format is detected from the content."""
    block = next((block for block in file.blocks if block.label.endswith("PRIVATE KEY")), None)
    if block is None:
        raise file.error(*_why_missing(file, "key"))
    if block.is_encrypted:
        remedy = f"decrypt it with {_openssl(file, 'pkey')}"
        raise file.error("is encrypted with a passphrase", remedy)
    if block.label.startswith("OPENSSH"):
        raise file.error("contains an SSH key", "give the key with which the certificate was requested")
    try:
        _, (tag, _), *_ = der.decode_sequence(block.content or b"")
    except ValueError as error:
        raise file.error(*_why_damaged(file, block)) from error
    label = block.label if block.label.startswith("DSA") else _KEY_LABELS.get(tag, block.label)
    return label, block.content or b""


def _has_key(certificate: der.Certificate, key: object) -> bool | None:
    """Return whether `key` is the certificate's public key, or None if the latter cannot be parsed."""
    try:
        return serialization.load_der_public_key(certificate.public_key) == key
    except ValueError, UnsupportedAlgorithm:
        return None


def _matches_in_openssl(pair: KeyPair, key_file: _PemFile) -> bool:
    """Return whether the key matches the first certificate. Raises `BadTls` if OpenSSL cannot parse it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers("@SECLEVEL=0:ALL")
    try:
        with as_file(certificates_pem(pair.certificates[:1]) + pair.key_pem) as path:
            context.load_cert_chain(path)
    except ssl.SSLError as error:
        if error.reason in ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            return False
        raise key_file.error("contains a key that cannot be parsed", _COPY_AGAIN) from error
    return True


def _check_match(cert_file: _PemFile, key_file: _PemFile, matches: list[bool | None]) -> None:
    if matches[0] is not False:
        return
    if True in matches:
        cause = f"has the certificate of {key_file.name} at position {matches.index(True) + 1}"
        raise cert_file.error(cause, "put it first, followed by its intermediate CAs")
    raise key_file.error(
        f"does not match {cert_file.name}", "give the key that was made with this certificate"
    )


def _why_damaged(file: _PemFile, block: _Block) -> tuple[str, str]:
    if b"----------BEGIN " in file.data:
        return "has an END and a BEGIN marker on one line", "put a line break between them"
    return f"has a damaged or incomplete {block.label} block in line {block.line}", _COPY_AGAIN


def _why_missing(file: _PemFile, wanted: str) -> tuple[str, str]:
    """Explain why a file has no PEM block of the wanted kind. Return the cause and the remedy."""
    labels = sorted({block.label for block in file.blocks})
    if not labels:
        return _why_not_pem(file, wanted)
    if wanted == "certificate" and any(label.endswith("PRIVATE KEY") for label in labels):
        return "contains a private key and no certificate", _SWAPPED
    if wanted == "key" and "CERTIFICATE" in labels:
        return "contains a certificate and no private key", _SWAPPED
    if wanted == "certificate" and labels[0].endswith("REQUEST"):
        return "contains a signing request (CSR)", "give the certificate that the CA has issued for it"
    if wanted == "certificate" and labels == ["PKCS7"]:
        return ("is in PKCS#7 format", f"convert it with {_openssl(file, 'pkcs7', '-print_certs')}")
    return f"contains no {wanted}, only {', '.join(labels)}", f"give the PEM file of the {wanted}"


def _openssl(file: _PemFile, *words: str) -> str:
    """Return the command that converts a file, between backticks."""
    return f"`{SHELL.command(['openssl', *words, '-in', file.path, '-out', 'NEW.pem'])}`"


def _why_not_pem(file: _PemFile, wanted: str) -> tuple[str, str]:
    data = file.data.strip()
    if not data:
        return "is empty", _COPY_AGAIN
    if b"-\0-\0-\0-\0-\0B\0E\0G\0I\0N" in data:
        return "is in UTF-16", "save it as ASCII or UTF-8"
    if b"-----BEGIN " in data:
        return (
            "has a BEGIN marker that is not alone on its line",
            "remove indentation, and restore line breaks",
        )
    if data.startswith(b"LS0tLS1CRUdJTi"):
        return (
            "is PEM that was encoded in base64",
            f"decode it with `base64 -d < {SHELL.quote(file.path)} > NEW.pem`",
        )
    if re.match(rb"\x30(?:\x80|\x82..|\x83...)\x02\x01\x03", data, re.DOTALL):
        part = ["-nocerts", "-nodes"] if wanted == "key" else ["-nokeys"]
        return "is in PKCS#12 format", f"convert it with {_openssl(file, 'pkcs12', *part)}"
    if data[0] == der.SEQUENCE and bytes([der.INTEGER]) in data[:16]:
        tool = "pkey" if wanted == "key" else "x509"
        return "is in DER format", f"convert it with {_openssl(file, tool, '-inform', 'der')}"
    return "is not in PEM format", f"give a file with a line -----BEGIN ...----- before the {wanted}"
