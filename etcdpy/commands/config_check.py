"""`etcdpy --check-config`: finds startup problems without writing files or using the network."""

import datetime
import os
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from importlib.util import find_spec
from itertools import combinations
from pathlib import Path

from etcdpy.config import validation
from etcdpy.config.flags import AUDIT_STREAMS
from etcdpy.config.harms import judge_start
from etcdpy.config.ineffective import find_ineffective
from etcdpy.config.logs.logger import Logger, check_log_settings
from etcdpy.config.logs.outputs import BadLogSetting, Rotation, is_file
from etcdpy.config.unmet import ROOT_PASSWORD
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.paths import is_directory, is_taken
from etcdpy.foundation.redaction import hide_in_message
from etcdpy.foundation.slow_checksums import has_slow_checksums, slow_checksums_warning
from etcdpy.net.http1.listening import is_wildcard
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.chains import Usage, find_path
from etcdpy.net.tls.contexts import ReloadingContext
from etcdpy.net.tls.files import read_authorities, read_certificates, read_key_pair
from etcdpy.net.tls.identity import has_name
from etcdpy.net.tls.member_files import check_own_chains, find_file_problems
from etcdpy.net.tls.private_file import has_files_in_memory
from etcdpy.net.tls.setups import client_port_setup, peer_setups
from etcdpy.net.tls.verifier import check_allowed
from etcdpy.server.report import backup_settings
from etcdpy.server.startup import bootstrap, force_flag, peer_url
from etcdpy.server.startup.bootstrap import has_restored_log
from etcdpy.state.cluster.bootstrap import (
    BootstrapError,
    check_advertised_urls,
    check_duplicates,
    check_local_name,
)
from etcdpy.state.cluster.urls import Url, is_ip, valid_urls
from etcdpy.storage import wal
lazy from etcdpy.config.settings import Config
lazy from etcdpy.config.sources import DeferredLog
lazy from etcdpy.operations import root_user
lazy from etcdpy.operations.backup.archiver import service
lazy from etcdpy.operations.backup.directory_store import check_root
lazy from etcdpy.operations.backup.errors import StoreError
lazy from etcdpy.operations.join.cluster_api import ClusterApi
lazy from etcdpy.operations.join.founding import founding_cluster
lazy from etcdpy.operations.recover.member_log import read_own_record

# Parent packages come first, because `find_spec` imports the parents of a module.
TRACING_PACKAGES = ("opentelemetry", "opentelemetry.sdk", "opentelemetry.exporter")


@dataclass(slots=True)
class Findings:
    """The warnings and errors that the check found. Only errors prevent a member from starting."""

    warnings: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


def report(settings: Config | ConfigError, messages: Sequence[DeferredLog], root_password: str = "") -> bool:
    """Print any problems with the settings, including a load error. Return whether the settings are valid."""
    found = Findings([_line(record.message, record.fields) for record in messages if record.level == "warn"])
    if isinstance(settings, ConfigError):
        found.errors.append(_error_line(settings))
    else:
        _check(settings, found, root_password)
    lines = [*(f"warning: {text}" for text in found.warnings), *(f"error: {text}" for text in found.errors)]
    sys.stderr.write("".join(f"{line}\n" for line in lines))
    sys.stdout.write(f"The configuration is {'not valid' if found.errors else 'valid'}.\n")
    return not found.errors


def _check(config: Config, found: Findings, root_password: str) -> None:
    steps = (_check_flags, _check_log, _check_addresses, _check_directories, _check_backup, _check_cluster)
    for step in (*steps, partial(_check_effect, root_password), _check_v2, _check_tls):
        try:
            step(config, found)
        except ConfigError as error:
            found.errors.append(_error_line(error))
        except (
            BadCertificate,
            BadLogSetting,
            BootstrapError,
            bootstrap.DataDirectoryError,
            OSError,
        ) as error:
            found.errors.append(str(error))


def _check_flags(config: Config, found: Findings) -> None:
    validation.check(config)
    warnings = validation.find_warnings(config)
    found.warnings += [_line(text, fields) for text, fields in warnings if text not in validation.ROUTINE]
    found.warnings += find_ineffective(config)
    if has_slow_checksums():
        found.warnings.append(slow_checksums_warning())
    if config.enable_distributed_tracing and not all(map(find_spec, TRACING_PACKAGES)):
        raise ConfigError(validation.missing_tracing_error())


def _check_log(config: Config, found: Findings) -> None:
    rotation = Rotation.parse(config.log_rotation_config_json) if config.enable_log_rotation else None
    check_log_settings(config.log_outputs, config.log_level, config.log_format, rotation)
    for output in filter(is_file, config.log_outputs):
        _check_writable("--log-outputs", Path(output), found, names_file=True)
    if config.audit_log_path not in ("", *AUDIT_STREAMS):
        _check_writable("--audit-log-path", Path(config.audit_log_path), found, names_file=True)


def _check_addresses(config: Config, found: Findings) -> None:
    """Report listen URLs that conflict over the same port."""
    listeners = [
        (flag, url)
        for flag, urls in (
            ("--listen-client-urls", config.listen_client_urls),
            ("--listen-metrics-urls", config.listen_metrics_urls),
            ("--listen-peer-urls", config.listen_peer_urls),
            ("--listen-client-http-urls", config.listen_client_http_urls),
        )
        for url in urls
        if url.port
    ]
    for (flag, url), (other_flag, other) in combinations(listeners, 2):
        hosts = [compared.host.replace("localhost", "127.0.0.1") for compared in (url, other)]
        is_covered = any(map(is_wildcard, hosts)) and (":" in hosts[0]) == (":" in hosts[1])
        overlap = flag != other_flag if hosts[0] == hosts[1] else is_covered
        if url.port == other.port and overlap and not config.socket_reuse_port:
            found.errors.append(f"{flag} {url} and {other_flag} {other} use the same port; change one")


def _check_directories(config: Config, found: Findings) -> None:
    where = bootstrap.layout(config)
    _check_writable("--data-dir", where.snap_dir, found)
    if config.wal_dir is not None:
        _check_writable("--wal-dir", where.wal_dir, found)
    bootstrap.check_is_usable(where)
    bootstrap.check_data_directory(config, Logger.silent())


def _check_backup(config: Config, found: Findings) -> None:
    found.warnings += (
        backup_settings.WARNINGS[flag] for flag in backup_settings.lost_protections(config, None)
    )
    if not config.backup_url:
        return
    found.warnings += service.find_warnings(config, service.open_archive(config))
    if (directory := service.directory_of(config)) is not None:
        _check_writable("--backup-url", directory, found)
        try:
            check_root(directory)
        except StoreError as error:
            found.warnings.append(f"the backup, and a new cluster, would wait for the archive: {error}")


def _check_writable(flag: str, path: Path, found: Findings, *, names_file: bool = False) -> None:
    """Check that a path is writable, or can be created along with its parent directories."""
    path = path.absolute()
    try:
        existing = next(ancestor for ancestor in (path, *path.parents) if is_taken(ancestor))
    except OSError as error:
        found.errors.append(f"{flag}: {error}")
        return
    needs_directory = not names_file or existing != path
    if is_directory(existing) != needs_directory:
        cause = "is not a directory" if needs_directory else "is a directory"
        found.errors.append(f"{flag}: {existing} {cause}; choose another path")
    elif not os.access(existing, os.W_OK | (os.X_OK if needs_directory else 0)):
        found.errors.append(f"{flag}: this user may not write to {existing}; change its owner or the path")


def _check_cluster(config: Config, found: Findings) -> None:
    """Check `--join` and `--initial-cluster`, if the member would use them, or else what it has stored."""
    if _has_data(config):
        _check_force_flag(config, found)
        _check_peer_url(config, found)
        return
    if config.discovery_srv or config.discovery_endpoints:
        return
    if config.join:
        ClusterApi(config)  # reads the credentials
        if founding_cluster(config) is None:
            return
    urls_by_name = validation.check_initial_cluster(config)
    check_local_name(urls_by_name, config.name)
    check_duplicates(urls_by_name)
    if config.is_joining:
        return
    advertised = config.initial_advertise_peer_urls
    try:
        check_advertised_urls(advertised, urls_by_name, config.name)
    except BootstrapError as error:
        urls = (*advertised, *urls_by_name[config.name])
        if all(url.is_unix or is_ip(url.host) or url.host == "localhost" for url in urls):
            raise
        found.warnings.append(f"{error}; the member starts only if DNS gives both the same address")


def _check_force_flag(config: Config, found: Findings) -> None:
    """Warn of a leftover `--force-new-cluster`. Only the other voters can tell whether the start fails."""
    if force_flag.is_repeated(config, wal.RealFiles(), bootstrap.layout(config).wal_dir):
        found.warnings.append(
            "--force-new-cluster was also set at the previous start, so the member does not start if another "
            "voter may have data; remove the flag"
        )


def _check_peer_url(config: Config, found: Findings) -> None:
    """Warn if the member's data has other peer URLs than its settings."""
    if not peer_url.is_flag_set(config):
        return
    record = read_own_record(bootstrap.layout(config))
    if record is None or not peer_url.is_flag_ignored(config, record):
        return
    text = _line(peer_url.IGNORED, peer_url.warning_fields(config, record))
    urls = (*config.initial_advertise_peer_urls, *valid_urls(record.peer_urls))
    if not all(url.is_unix or is_ip(url.host) for url in urls):
        text += ". Nothing is wrong if DNS gives both the same address"
    found.warnings.append(text)


def _has_data(config: Config) -> bool:
    return is_directory(bootstrap.layout(config).wal_dir) and bootstrap.has_data(config)


def _check_effect(password: str, config: Config, found: Findings) -> None:
    """Judge the start. Warn if the password would lock out existing clients, or would have no effect."""
    has_data = _has_data(config) or has_restored_log(config)
    has_login_setting = password or config.requests(ROOT_PASSWORD)
    database = bootstrap.layout(config).backend
    switch = root_user.read_switch(database) if has_data and has_login_setting else None
    has_login = bool(switch) if has_data else None
    judge_start(config, has_data=has_data, has_password=bool(password), has_login=has_login)
    if not password or not (has_data or config.join or config.is_joining):
        return
    if switch is None:
        found.warnings.append(root_user.WILL_ENABLE)
    elif not switch:
        found.warnings.append(f"{root_user.STAYS_DISABLED}; {root_user.HOW_TO_ENABLE}")


def _check_v2(config: Config, found: Findings) -> None:
    """Warn if the data has authentication, which locks out v2 clients that have no login."""
    if not config.enable_v2 or config.v2_allow_anonymous or not _has_data(config):
        return
    if root_user.read_switch(bootstrap.layout(config).backend):
        found.warnings.append(
            "authentication is on, so v2 clients need the login of a user with the role root, "
            "unless you set --v2-allow-anonymous"
        )


def _check_tls(config: Config, found: Findings) -> None:
    now = datetime.datetime.now(datetime.UTC)
    errors, warnings = find_file_problems(config, now)
    found.errors += errors
    found.warnings += warnings
    if config.discovery_cacert and not _has_data(config):
        read_authorities(config.discovery_cacert, found.warnings.append)
    if config.discovery_cert and not _has_data(config):
        read_key_pair(config.discovery_cert, config.discovery_key, found.warnings.append)
    if errors:
        return
    check_own_chains(config, now)
    # Build the TLS contexts, because OpenSSL may reject a key or a cipher suite. Skip this step if it would
    # write to disk. That happens when a certificate has to be generated, or when the system has no in-memory
    # files to hold a copy of the key.
    if config.cert_file:
        if has_files_in_memory():
            ReloadingContext(client_port_setup(config, ()))
        _check_names(config.cert_file, config.advertise_client_urls, found)
    if config.peer_cert_file:
        if has_files_in_memory():
            for setup in peer_setups(config):
                ReloadingContext(setup)
        _check_names(config.peer_cert_file, config.initial_advertise_peer_urls, found)
        _check_peer_trust(config, now, found)


def _check_names(cert: str, advertised: Sequence[Url], found: Findings) -> None:
    """Warn if the certificate does not cover all of the advertised hosts."""
    own = read_certificates(cert)[0].data
    hosts = {url.host for url in advertised if url.scheme == "https" and not is_wildcard(url.host)}
    if missing := sorted(host for host in hosts if not has_name(own, host)):
        text = f"certificate file {cert} is not valid for {', '.join(missing)}, which the member advertises"
        found.warnings.append(f"{text}; issue it again with these alternative names")


def _check_peer_trust(config: Config, now: datetime.datetime, found: Findings) -> None:
    """Warn if peers that use the same CA file and allowed names would reject this member's certificate."""
    if not config.peer_trusted_ca_file:
        return
    trusted = read_authorities(config.peer_trusted_ca_file)
    outgoing = config.peer_client_cert_file or config.peer_cert_file
    for cert, usage in ((config.peer_cert_file, Usage.SERVER), (outgoing, Usage.CLIENT)):
        chain = read_certificates(cert)
        try:
            if chain[0].not_before <= now <= chain[0].not_after:  # expiry is reported separately
                find_path(chain, trusted, usage, now)
        except BadCertificate as error:
            remedy = f"issue it for serverAuth and clientAuth with a CA of {config.peer_trusted_ca_file}"
            found.warnings.append(f"other members may refuse certificate file {cert}: {error}; {remedy}")
            return
    try:
        check_allowed(
            read_certificates(outgoing)[0], config.peer_cert_allowed_cn, config.peer_cert_allowed_hostname
        )
    except BadCertificate as error:
        found.warnings.append(f"other members may refuse certificate file {outgoing}: {error}")


def _error_line(error: ConfigError) -> str:
    fields = error.fields
    return _line(str(fields.pop("error")), fields)


def _line(message: str, fields: Mapping[str, object]) -> str:
    """Format a log message as `file:line: message (details); remedy`."""
    details = dict(fields)
    place = ":".join(str(part) for part in (details.pop("path", ""), details.pop("line", 0)) if part)
    hint = details.pop("hint", "")
    if details:
        message += f" ({', '.join(f'{name}: {value}' for name, value in details.items())})"
    return hide_in_message(f"{place}{': ' if place else ''}{message}{'; ' if hint else ''}{hint}")
