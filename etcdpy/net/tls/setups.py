"""Builds the TLS settings of a member's ports from its flags, and logs certificate reloads and problems."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
lazy from pathlib import Path

from etcdpy.net.tls.certificates import BadCertificate, make_self_signed
from etcdpy.net.tls.contexts import Observer
from etcdpy.net.tls.settings import BadTls, Setup, path_or_none
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.state.cluster.urls import Url


def client_port_setup(config: Config, protocols: Sequence[str]) -> Setup:
    """Return the TLS settings of the client port, creating a certificate if none is set (`--auto-tls`)."""
    cert = config.cert_file
    key = config.key_file
    if not cert:  # the flags for certificate files take precedence over --auto-tls, as in etcd
        cert, key = _self_signed(
            config, "client", (*config.listen_client_urls, *config.listen_client_http_urls)
        )
    return replace(
        _listener(config, cert, key, protocols),
        # As in etcd, setting a trusted CA file is enough to require client certificates.
        verifies=config.client_cert_auth or bool(config.trusted_ca_file),
        ca=config.trusted_ca_file or None,
        crl=path_or_none(config.client_crl_file),
        allowed_hosts=config.client_cert_allowed_hostname,
    )


def peer_setups(config: Config) -> tuple[Setup, Setup]:
    """Return the TLS settings for incoming and for outgoing peer connections."""
    cert = config.peer_cert_file
    key = config.peer_key_file
    is_self_signed = config.peer_auto_tls and not cert
    if is_self_signed:
        cert, key = _self_signed(config, "peer", config.listen_peer_urls)
    incoming = replace(
        _listener(config, cert, key, ("http/1.1",)),
        verifies=config.peer_client_cert_auth or bool(config.peer_trusted_ca_file),
        ca=config.peer_trusted_ca_file or None,
        crl=path_or_none(config.peer_crl_file),
        allowed_common_names=config.peer_cert_allowed_cn,
        allowed_hosts=config.peer_cert_allowed_hostname,
    )
    outgoing = replace(
        incoming,
        is_server=False,
        cert=config.peer_client_cert_file or incoming.cert,
        key=config.peer_client_key_file or incoming.key,
        # A peer's self-signed certificate cannot be verified, so TLS provides only encryption.
        verifies=not is_self_signed,
    )
    return incoming, outgoing


def self_signed_directory(config: Config, port: str) -> Path:
    """Return where the generated certificate of the port "client" or "peer" is kept."""
    return config.data_dir / "fixtures" / port


def _listener(config: Config, cert: str, key: str, protocols: Sequence[str]) -> Setup:
    return Setup(
        is_server=True,
        cert=cert or None,
        key=key or None,
        protocols=protocols,
        min_version=config.tls_min_version,
        max_version=config.tls_max_version,
        cipher_suites=config.cipher_suites,
    )


def _self_signed(config: Config, port: str, urls: Iterable[Url]) -> tuple[str, str]:
    hosts = [url.host for url in urls if not url.is_unix]
    try:
        cert, key = make_self_signed(
            self_signed_directory(config, port), hosts, config.self_signed_cert_validity
        )
    except (OSError, BadCertificate) as error:
        raise BadTls(f"cannot make a certificate: {error}") from error
    return str(cert), str(key)


class LoggingObserver(Observer):
    """Logs certificate reloads and flawed files. `files` is the name used for the files in the log."""

    def __init__(self, log: Logger, files: str) -> None:
        self._log = log
        self._files = files

    def reloaded(self) -> None:
        """Log the reload."""
        self._log.info(f"reloaded {self._files}")

    def reload_failed(self, error: str) -> None:
        """Log why the reload failed."""
        self._log.error(f"failed to reload {self._files}; the previous ones stay in use", error=error)

    def tolerated(self, flaw: str) -> None:
        """Log a warning about a flawed file."""
        self._log.warn("accepted a file with a flaw; etcd may refuse it", flaw=flaw)
