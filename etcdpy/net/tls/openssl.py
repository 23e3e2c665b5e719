"""Loads in-memory certificates into OpenSSL contexts, and extracts received chains from connections."""

import contextlib
import os
import ssl
from collections.abc import Callable, Iterable
from pathlib import Path

from etcdpy.net.tls import der
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.files import KeyPair, certificates_pem, read_authorities
from etcdpy.net.tls.private_file import as_file
from etcdpy.net.tls.settings import BadTls


def load_key_pair(context: ssl.SSLContext, pair: KeyPair) -> None:
    """Load our certificate chain and private key into `context`. Raises `OSError`."""
    with as_file(certificates_pem(pair.certificates) + pair.key_pem) as path:
        context.load_cert_chain(path)


def load_authorities(context: ssl.SSLContext, trusted: Iterable[der.Certificate]) -> None:
    """Add trusted CAs to `context`, skipping any that OpenSSL cannot parse."""
    for certificate in trusted:
        with contextlib.suppress(ssl.SSLError):
            context.load_verify_locations(cadata=certificate.data)


def load_anchor(context: ssl.SSLContext, pem: bytes) -> None:
    """Load a certificate with trust settings, which OpenSSL reads only from files. Raises `OSError`."""
    with as_file(pem) as path:
        context.load_verify_locations(path)


def system_authorities(use: bytes = der.SERVER_AUTH) -> tuple[der.Certificate, ...]:
    """Return the system's trusted CAs. `SSL_CERT_FILE` and `SSL_CERT_DIR` override the default paths."""
    defaults = ssl.get_default_verify_paths()
    paths = [Path(defaults.cafile)] if defaults.cafile else []
    for directory in os.environ.get(defaults.openssl_capath_env, defaults.openssl_capath).split(os.pathsep):
        with contextlib.suppress(OSError):
            paths += sorted(Path(directory).iterdir()) if directory else []
    found: list[der.Certificate] = []
    for path in dict.fromkeys(Path(os.path.realpath(path)) for path in paths if os.path.isfile(path)):
        with contextlib.suppress(BadTls):
            found += read_authorities(path, use=use)
    if hasattr(ssl, "enum_certificates"):  # Windows keeps its CAs in a certificate store
        for data in ssl.create_default_context().get_ca_certs(binary_form=True):
            with contextlib.suppress(ValueError):
                found.append(der.decode_certificate(data))
    return tuple(dict.fromkeys(found))


def skip_wrappers(connection: ssl.SSLObject) -> None:
    """Call the C methods of a connection directly. `SSLObject` adds a Python call to each, for every record.

    Their arguments must then be positional, and `read` needs a size.
    """
    private = getattr(connection, "_sslobj", None)
    for name in ("read", "write", "pending"):
        if (method := getattr(private, name, None)) is not None:
            setattr(connection, name, method)


def set_message_callback(context: ssl.SSLContext, callback: Callable[..., None]) -> None:
    """Let OpenSSL report each message of a handshake. Without this, a chain must also pass OpenSSL's rules.

    The API is private. `SSLContext` would wrap the callback to convert its
    numbers into enums, which adds a tenth to a handshake.
    """
    attribute = getattr(ssl.SSLContext.__base__, "_msg_callback", None)
    if attribute is not None:
        attribute.__set__(context, callback)


def received_chain(connection: ssl.SSLObject | ssl.SSLSocket) -> tuple[bytes, ...]:
    """Return the certificate chain that the remote end sent, leaf first. Raises `BadCertificate`."""
    chain = connection.get_unverified_chain()
    if not chain:
        raise BadCertificate("cannot verify the certificate: Python does not provide its chain")
    return tuple(chain)


def decode_certificate_message(message: bytes, *, is_tls13: bool) -> tuple[bytes, ...]:
    """Return the certificates in a TLS Certificate message (RFC 8446, section 4.4.2).

    The message is not validated here, because OpenSSL rejects malformed messages.
    """
    position = 4 + (1 + int.from_bytes(message[4:5]) if is_tls13 else 0) + 3
    certificates = []
    while position < len(message):
        end = position + 3 + int.from_bytes(message[position : position + 3])
        certificates.append(message[position + 3 : end])
        position = end + 2 + int.from_bytes(message[end : end + 2]) if is_tls13 else end
    return tuple(certificates)
