"""Judges a start by what it would do, whether the cause is a flag, a variable or a line of the file.

etcd starts after a slip in its settings, and looks healthy. etcdpy refuses only a start that would

- leave a port without the login or the certificates that were asked for,
- open a new store to other machines at the image's default address,
- create a new cluster where the settings point to an existing one,
- keep the data in another place than the one that was named, or
- make no backup, or one in plain text, although the settings ask otherwise.

A member that has data is refused only for the first. Its backup pauses instead.
"""

from collections.abc import Iterator
from pathlib import Path

from etcdpy.config.flags import FLAGS
from etcdpy.config.image_variables import ALLOW_NONE, PASSWORD
from etcdpy.config.unmet import CLUSTER_SOURCES, PLACE, ROOT_PASSWORD
from etcdpy.config.value_types import ConfigError
lazy from etcdpy.config.settings import Config

_PEER_NAMES = ("peer-cert-allowed-cn", "peer-cert-allowed-hostname")
# The switch of each port, its CA, and the flags that restrict which certificates it accepts.
_CLIENT = ("client-cert-auth", "trusted-ca-file", "client-crl-file", "client-cert-allowed-hostname")
_PEER = ("peer-client-cert-auth", "peer-trusted-ca-file", "peer-crl-file", *_PEER_NAMES)
# The flags that give the same protection as another one.
_EQUIVALENTS = {_CLIENT[0]: _CLIENT[:2], _PEER[0]: _PEER[:2], **dict.fromkeys(_PEER_NAMES, _PEER_NAMES)}


def judge_start(config: Config, *, has_data: bool, has_password: bool, has_login: bool | None = None) -> None:
    """Raise ConfigError if the start would do harm. This reads no file and no network.

    Args:
        has_password: there is a usable root password.
        has_login: the cluster has authentication. With None, a member that can learn that from its cluster
            passes, and must be judged again before it serves clients.
    """
    harms: list[ConfigError] = []
    if not has_password and not has_login:
        harms += _open_store(config, has_data=has_data, is_known=has_login is not None)
    harms += _open_ports(config)
    if not has_data:
        harms += _first_start(config)
    if harms:
        raise harms[0]


def _open_ports(config: Config) -> Iterator[ConfigError]:
    clients = [url.is_secure for url in (*config.listen_client_urls, *config.listen_client_http_urls)]
    has_peer_tls = any(url.is_secure for url in config.listen_peer_urls)
    # While a running cluster turns on TLS, each member serves its clients in both ways. It already has its
    # peer flags then, but its peer URL can change only after all members have theirs.
    is_turning_on_tls = any(clients) and not all(clients)
    ports: dict[str, tuple[tuple[str, ...], bool]] = {"client": (_CLIENT, any(clients))}
    if has_peer_tls or not config.has_local_peer_port:
        ports["peer"] = (_PEER, has_peer_tls or is_turning_on_tls)
    needed: set[str] = set()
    for port, ((switch, authority, *filters), has_tls) in ports.items():
        # Without TLS, a CA asks for nothing. It may serve the metrics port, `--join`, or calls to peers.
        names = (switch, *filters, authority) if has_tls else (switch, *filters)
        needed.update(names)
        if not _first_set(config, switch, authority) and (name := _first_set(config, *filters)):
            cause = f"--{name} restricts certificates, but the port asks for none, so anyone could connect"
            yield ConfigError(cause, hint=f"add --{authority}, or remove --{name}")
        if not has_tls and (name := _first_set(config, *names)):
            cause = f"--{name} asks for certificates, but no {port} URL has TLS, so anyone could connect"
            yield ConfigError(cause, hint=f"use https in --listen-{port}-urls, or remove --{name}")
    for request in config.unmet:
        equivalents = [same for name in request.names for same in _EQUIVALENTS.get(name, (name,))]
        if needed.intersection(request.names) and not _first_set(config, *equivalents):
            yield request.refusal("a port would lack that protection")


def _open_store(config: Config, *, has_data: bool, is_known: bool) -> Iterator[ConfigError]:
    requests = config.requests(ROOT_PASSWORD)
    for request in requests:
        # In Bitnami's image, only the first founder has the password, and enables the login for all.
        is_left_to_others = request.is_shared and not config.is_alone
        if is_known or not (has_data or config.join or config.is_joining or is_left_to_others):
            yield request.refusal("everyone would have full access to a store without a login")
    if "listen-client-urls" in config.image_defaults and not (has_data or requests or config.allows_open):
        yield ConfigError(
            "everyone who reaches this container would have full access to its new store",
            hint=f"set {PASSWORD}, or ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379 with client certificates. "
            f"To serve without a login, set {ALLOW_NONE}=yes",
        )


def _first_start(config: Config) -> Iterator[ConfigError]:
    for request in config.requests(PLACE):
        yield request.refusal("data would go to another place")
    for name, directory in (("data-dir", config.data_dir), ("wal-dir", config.wal_dir)):
        for request in config.requests(name):
            if Path(request.value) != directory:
                yield request.refusal(f"this member would start without data in {config.data_dir}")
    has_source = config.has_initial_cluster or _first_set(config, "discovery-srv", "discovery-endpoints")
    # No other machine can reach such a member, so an empty setting is what a single member's template leaves.
    is_local = all(url.is_local for url in config.initial_advertise_peer_urls)
    for request in () if has_source or config.join else config.requests(*CLUSTER_SOURCES):
        if request.value != config.initial_cluster and (request.value or not is_local):
            yield request.refusal("this member would create a separate cluster of its own")
    for request in () if config.join else config.requests("initial-cluster-state"):
        if request.value == "existing":
            yield request.refusal("this member would create a separate cluster instead of joining")
    yield from _lost_backup(config)


def _lost_backup(config: Config) -> Iterator[ConfigError]:
    if config.backup_url:
        for request in config.requests("backup-recipient"):
            yield request.refusal("the backup would not be encrypted")
        return
    # A template without a backup leaves its URL and its recipient empty, but may have a default retention.
    slips = config.requests("backup-url", "backup-recipient")
    is_meant = config.backup_recipient or any(slip.value for slip in slips)
    for request in config.requests("backup-url") if is_meant else ():
        yield request.refusal("the backup would not be made")


def _first_set(config: Config, *names: str) -> str | None:
    return next((name for name in names if getattr(config, FLAGS[name].attribute)), None)
