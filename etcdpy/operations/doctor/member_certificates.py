"""Reports the expiry of a member's certificates and their CAs as a metric, for alerts and for doctor.

A handshake shows doctor only the certificates of the ports that it reaches, and none of those that the member
presents when it connects to others.
"""

import datetime
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from etcdpy.foundation.metrics import labels
from etcdpy.net.tls import der
from etcdpy.net.tls.certificates import CERT_NAME, KEY_NAME
from etcdpy.net.tls.files import READ_BYTES_MAX, read_authorities, read_key_pair
from etcdpy.net.tls.issuers import with_issuers
from etcdpy.net.tls.settings import BadTls
from etcdpy.net.tls.setups import self_signed_directory
from etcdpy.net.tls.watched_files import WatchedFiles
from etcdpy.server.report.metric_names import family
lazy from etcdpy.config.settings import Config
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.net.tls.settings import FileContent


class MemberCertificates:
    """A member's certificate and CA files. They are read in a thread, as their volume may hang."""

    def __init__(self, config: Config) -> None:
        self._uses = [use for use in _uses(config) if use.cert]
        paths = (Path(path) for use in self._uses for path in (use.cert, use.key, use.ca) if path)
        self._files = WatchedFiles(list(dict.fromkeys(paths)), READ_BYTES_MAX)
        self._contents: tuple[FileContent, ...] = ()
        self._chains: dict[str, list[der.Certificate]] = {}
        self._authorities: dict[str, tuple[der.Certificate, ...]] = {}
        self._reload_if_changed()

    def family(self) -> Family:
        """Return the metric, with a series for each certificate, its issuers, and each trusted CA."""
        self._reload_if_changed()
        now = datetime.datetime.now(datetime.UTC)
        trusted = {flag: _in_effect(authorities, now) for flag, authorities in self._authorities.items()}
        expiry = family("etcdpy_certificate_expiry_timestamp_seconds")
        for flag, certificates in (self._chains | trusted).items():
            # A certificate can have the subject of its issuer. They share a series, with the earlier time.
            times: dict[str, datetime.datetime] = {}
            for certificate in certificates:
                subject = der.name_text(certificate.subject)
                times[subject] = min(certificate.not_after, times.get(subject, certificate.not_after))
            for subject, time in times.items():
                expiry.add(time.timestamp(), labels(flag=flag, subject=subject))
        return expiry

    def _reload_if_changed(self) -> None:
        contents = self._files.read()
        if contents is self._contents:
            return
        self._contents = contents
        by_path = {file.path: file for file in contents}
        for use in self._uses:
            with suppress(BadTls):  # as on the ports, unusable files leave the previous ones in use
                pair = read_key_pair(by_path[Path(use.cert)], by_path[Path(use.key or use.cert)])
                authorities = read_authorities(by_path[Path(use.ca)]) if use.ca else ()
                own, *issuers = pair.certificates
                self._chains[use.flag] = with_issuers(own, (*issuers, *authorities))
                self._authorities[use.ca_flag] = authorities


class _Use(NamedTuple):
    """The files that a port or a client loads together."""

    flag: str
    cert: str
    key: str
    ca_flag: str
    ca: str


def _uses(config: Config) -> Iterator[_Use]:
    """Yield the files of each use. Ports without TLS use none."""
    client_urls = (*config.listen_client_urls, *config.listen_client_http_urls, *config.listen_metrics_urls)
    if any(url.is_secure for url in client_urls):
        ca = ("trusted-ca-file", config.trusted_ca_file)
        yield _Use("cert-file", config.cert_file, config.key_file, *ca)
        yield _Use("client-cert-file", config.client_cert_file, config.client_key_file, *ca)
        if config.auto_tls and not config.cert_file:
            yield _Use("auto-tls", *_generated_files(config, "client"), *ca)
    if any(url.is_secure for url in (*config.listen_peer_urls, *config.initial_advertise_peer_urls)):
        ca = ("peer-trusted-ca-file", config.peer_trusted_ca_file)
        yield _Use("peer-cert-file", config.peer_cert_file, config.peer_key_file, *ca)
        yield _Use("peer-client-cert-file", config.peer_client_cert_file, config.peer_client_key_file, *ca)
        if config.peer_auto_tls and not config.peer_cert_file:
            yield _Use("peer-auto-tls", *_generated_files(config, "peer"), *ca)


def _generated_files(config: Config, port: str) -> tuple[str, str]:
    directory = self_signed_directory(config, port)
    return str(directory / CERT_NAME), str(directory / KEY_NAME)


def _in_effect(authorities: Sequence[der.Certificate], now: datetime.datetime) -> list[der.Certificate]:
    """Return the CAs of a file whose expiry matters.

    Old CAs often stay in the file after a rotation, and must not look like an outage. So a CA is left out if
    a later one has its name, or if it has expired and another one is still valid.
    """
    by_expiry = sorted(authorities, key=lambda authority: authority.not_after)
    latest = list({authority.subject: authority for authority in by_expiry}.values())
    return [authority for authority in latest if authority.not_after >= now] or latest
