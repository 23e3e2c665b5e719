"""Reports the expiry of a member's certificates and their CAs as a metric, which doctor reads.

A handshake shows doctor only the certificates of the ports that it reaches, and none of those that the member
presents when it connects to others.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.foundation.metrics import labels
from etcdpy.net.tls import der
from etcdpy.net.tls.files import READ_BYTES_MAX, read_authorities, read_key_pair
from etcdpy.net.tls.issuers import with_issuers
from etcdpy.net.tls.settings import BadTls
from etcdpy.net.tls.watched_files import WatchedFiles
from etcdpy.server.report.metric_names import family

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.config.settings import Config
    from etcdpy.foundation.metrics import Family
    from etcdpy.net.tls.settings import FileContent


class MemberCertificates:
    """The certificate files that a member uses. They are read in a thread, as their volume may hang."""

    def __init__(self, config: Config) -> None:
        self._paths = {
            flag: [Path(path) for path in (cert, key or cert, ca) if path]
            for flag, cert, key, ca in _used_files(config)
            if cert
        }
        distinct = dict.fromkeys(path for paths in self._paths.values() for path in paths)
        self._files = WatchedFiles(list(distinct), READ_BYTES_MAX)
        self._contents: tuple[FileContent, ...] = ()
        self._chains: dict[str, list[der.Certificate]] = {}
        self._reload_if_changed()

    def family(self) -> Family:
        """Return the metric, with one series for each certificate and each of its issuers."""
        self._reload_if_changed()
        expiry = family("etcdpy_certificate_expiry_timestamp_seconds")
        for flag, chain in self._chains.items():
            for subject, time in {
                der.name_text(certificate.subject): certificate.not_after for certificate in chain
            }.items():
                expiry.add(time.timestamp(), labels(flag=flag, subject=subject))
        return expiry

    def _reload_if_changed(self) -> None:
        contents = self._files.read()
        if contents is self._contents:
            return
        self._contents = contents
        by_path = {file.path: file for file in contents}
        for flag, paths in self._paths.items():
            cert, key, *cas = (by_path[path] for path in paths)
            with suppress(BadTls):  # as on the ports, unusable files leave the previous ones in use
                own, *issuers = read_key_pair(cert, key).certificates
                issuers += [certificate for ca in cas for certificate in read_authorities(ca)]
                self._chains[flag] = with_issuers(own, tuple(issuers))


def _used_files(config: Config) -> Iterator[tuple[str, str, str, str]]:
    """Yield the flag, certificate, key and CA file of each use. Ports without TLS use none."""
    if any(url.is_secure for url in (*config.listen_client_urls, *config.listen_client_http_urls)):
        yield "cert-file", config.cert_file, config.key_file, config.trusted_ca_file
        yield "client-cert-file", config.client_cert_file, config.client_key_file, config.trusted_ca_file
    if any(url.is_secure for url in (*config.listen_peer_urls, *config.initial_advertise_peer_urls)):
        ca = config.peer_trusted_ca_file
        yield "peer-cert-file", config.peer_cert_file, config.peer_key_file, ca
        yield "peer-client-cert-file", config.peer_client_cert_file, config.peer_client_key_file, ca
