"""Checks the TLS files in a member's configuration, without opening a port or writing anything."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.files import read_authorities, read_key_pair, refuse_flaw
from etcdpy.net.tls.identity import RevocationLists
from etcdpy.net.tls.settings import BadTls

if TYPE_CHECKING:
    import datetime
    from collections.abc import Iterator

    from etcdpy.config.settings import Config


def find_file_problems(config: Config, now: datetime.datetime) -> tuple[list[str], list[str]]:
    """Return the errors and the warnings about all certificate, key, CA and CRL files."""
    errors: list[str] = []
    warnings: list[str] = []
    on_flaw = refuse_flaw if config.strict_certificates else warnings.append
    for cert, key in _pairs(config):
        try:
            own = read_key_pair(cert, key, on_flaw).certificates[0]
        except BadTls as error:
            errors.append(str(error))
            continue
        if now > own.not_after:
            warnings.append(f"certificate file {cert} expired at {own.not_after:%FT%TZ}; renew it")
        elif now < own.not_before:
            warnings.append(f"certificate file {cert} is valid from {own.not_before:%FT%TZ}; check the clock")
    for path in filter(None, (config.trusted_ca_file, config.peer_trusted_ca_file)):
        try:
            read_authorities(path, on_flaw)
        except BadTls as error:
            errors.append(str(error))
    for path in filter(None, (config.client_crl_file, config.peer_crl_file)):
        try:
            RevocationLists(Path(path))
        except BadCertificate as error:
            errors.append(str(error))
    return list(dict.fromkeys(errors)), list(dict.fromkeys(warnings))


def _pairs(config: Config) -> Iterator[tuple[str, str]]:
    for cert, key in (
        (config.cert_file, config.key_file),
        (config.client_cert_file, config.client_key_file),
        (config.peer_cert_file, config.peer_key_file),
        (config.peer_client_cert_file, config.peer_client_key_file),
    ):
        if cert:
            yield cert, key or cert
