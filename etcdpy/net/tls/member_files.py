"""Checks the TLS files in a member's configuration, without opening a port or writing anything."""

from collections.abc import Iterator, Sequence
from pathlib import Path
lazy import datetime

from etcdpy.net.tls.certificates import BadCertificate, FlawedChain
from etcdpy.net.tls.chains import Usage, find_path
from etcdpy.net.tls.files import read_authorities, read_certificates, read_key_pair
from etcdpy.net.tls.host_names import matches_host
from etcdpy.net.tls.identity import RevocationLists, common_name, has_name
from etcdpy.net.tls.settings import BadTls
from etcdpy.net.tls.signatures import check_hash
lazy from etcdpy.config.settings import Config


def find_file_problems(config: Config, now: datetime.datetime) -> tuple[list[str], list[str]]:
    """Return the errors and the warnings about all certificate, key, CA and CRL files."""
    errors: list[str] = []
    warnings: list[str] = []
    for cert, key in _pairs(config):
        try:
            own = read_key_pair(cert, key, warnings.append).certificates[0]
        except BadTls as error:
            errors.append(str(error))
            continue
        if now > own.not_after:
            warnings.append(f"certificate file {cert} expired at {own.not_after:%FT%TZ}; renew it")
        elif now < own.not_before:
            warnings.append(f"certificate file {cert} is valid from {own.not_before:%FT%TZ}; check the clock")
    for path in filter(None, (config.trusted_ca_file, config.peer_trusted_ca_file)):
        try:
            read_authorities(path, warnings.append)
        except BadTls as error:
            errors.append(str(error))
    for path in filter(None, (config.client_crl_file, config.peer_crl_file)):
        try:
            RevocationLists(Path(path))
        except BadCertificate as error:
            errors.append(str(error))
    return list(dict.fromkeys(errors)), list(dict.fromkeys(warnings))


def check_own_chains(config: Config, now: datetime.datetime) -> None:
    """Raise `BadTls` if one of the member's certificates has a `FlawedChain`.

    Such a member would look healthy on its own, while all others reject it. No other rejection stops the
    start: a certificate may be renewed under a running member, and its CA need not be in the member's files.
    """
    dialed = () if config.is_alone else config.initial_advertise_peer_urls
    peer_hosts = [url.host for url in dialed if url.scheme == "https"]
    for cert, ca, usage, hosts in (
        (config.cert_file, config.trusted_ca_file, Usage.SERVER, ()),
        (config.client_cert_file, config.trusted_ca_file, Usage.CLIENT, ()),
        (config.peer_cert_file, config.peer_trusted_ca_file, Usage.SERVER, peer_hosts),
        (config.peer_client_cert_file, config.peer_trusted_ca_file, Usage.CLIENT, ()),
    ):
        try:
            if cert:
                _check_chain(cert, ca, usage, hosts, now)
        except FlawedChain as error:
            raise BadTls(
                f"etcd and other members would reject certificate file {cert}: {error}; issue it again"
            ) from error
        except BadCertificate, BadTls:
            pass  # an unusable file is reported when its port loads it


def _check_chain(cert: str, ca: str, usage: Usage, hosts: Sequence[str], now: datetime.datetime) -> None:
    chain = read_certificates(cert)
    own = chain[0]
    for host in hosts:
        if matches_host(common_name(own.data), host) and not has_name(own.data, host):
            raise FlawedChain(f"it has {host} only as its common name, not as an alternative name")
    trusted = read_authorities(ca) if ca else chain[1:][-1:]
    if own.issuer != own.subject and own not in trusted:
        check_hash(own)  # `find_path` does this only if it finds the issuer
    find_path(chain, trusted, usage, now)


def _pairs(config: Config) -> Iterator[tuple[str, str]]:
    for cert, key in (
        (config.cert_file, config.key_file),
        (config.client_cert_file, config.client_key_file),
        (config.peer_cert_file, config.peer_key_file),
        (config.peer_client_cert_file, config.peer_client_key_file),
    ):
        if cert:
            yield cert, key or cert
