"""Makes a container a member of `docker-compose.yml`: derives its URLs and TLS flags from a few variables.

    ETCDPY_MEMBERS     the names of all members. The first three create the cluster
    ETCDPY_PROJECT     the project's name, which gives a new cluster other ids than those of other projects
    ETCDPY_TLS         `true` serves clients only with TLS, and `optional` also without
    ETCDPY_PUBLISH_IP  the host's address at which Compose publishes the client port

The results are only defaults, so every `ETCD_*` variable of the user wins.
"""

import os
import sys
from collections.abc import Iterator, Mapping, MutableMapping
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from etcdpy.commands.container import clone_memory, legacy
from etcdpy.commands.container.member_files import CA, MEMBER_USER, PEER_NAME, PEER_PAIR, SERVER_PAIR
from etcdpy.config import image_variables
from etcdpy.config.image_variables import ALLOW_NONE, PASSWORD, PASSWORD_FILE, YES
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.paths import is_directory, list_tree
from etcdpy.foundation.systems import c_library
from etcdpy.foundation.text_input import split_list
lazy from etcdpy.config.settings import Config
lazy from etcdpy.operations.backup.archiver.service import directory_of
lazy from etcdpy.operations.backup.names import ENCRYPTED, TIMELINE_ID
lazy from etcdpy.operations.backup.store import PROBE_NAME
lazy from etcdpy.operations.root_user import read_switch
lazy from etcdpy.server.startup.bootstrap import has_data, layout

MEMBERS: Final = "ETCDPY_MEMBERS"
PROJECT: Final = "ETCDPY_PROJECT"
TLS: Final = "ETCDPY_TLS"
PUBLISH_IP: Final = "ETCDPY_PUBLISH_IP"
CLIENT_CERT_AUTH: Final = "ETCD_CLIENT_CERT_AUTH"
JOIN_PASSWORDS: Final = ("ETCD_JOIN_PASSWORD", "ETCD_JOIN_PASSWORD_FILE")
SHELL_PASSWORD: Final = "ETCDPY_SHELL_PASSWORD"
FOUNDERS: Final = 3
BACKUP: Final = Path("/backup")
PR_SET_DUMPABLE: Final = 4


def take_shell_password(environment: MutableMapping[str, str]) -> None:
    """Use the root password from the shell that ran Compose, if `.env` has none.

    Compose passes it with the prefix `set:`, so that an empty password differs from an unset variable.
    """
    if marked := environment.pop(SHELL_PASSWORD, ""):
        environment.setdefault(PASSWORD, marked.removeprefix("set:"))


class ComposeMember:
    """The member that a container's variables describe. The constructor raises ConfigError.

    Attributes:
        peer_scheme: `http` in a plain cluster of 0.9.0, until its conversion. Such a member must start as
            it did with 0.9.0, because Compose has already stopped it.
    """

    def __init__(self, environment: Mapping[str, str], *, is_check: bool = False) -> None:
        self._environment = dict(environment)
        self._is_check = is_check
        self.name = environment.get("ETCD_NAME", "")
        self.members = split_list(environment[MEMBERS])
        if self.name not in self.members:
            raise ConfigError(f"{MEMBERS} lacks this member; add {self.name} to it in .env")
        self._client_schemes = _client_schemes(environment.get(TLS, ""))
        cert_auth = environment.get(CLIENT_CERT_AUTH, "").strip().lower()
        self._asks_for_certificates = cert_auth in ("1", "t", "true")
        has_plain_port = "http" in self._client_schemes and not self._is_set("ETCD_LISTEN_CLIENT_URLS")
        if self._asks_for_certificates and has_plain_port:
            raise ConfigError(f"{CLIENT_CERT_AUTH} needs {TLS}=true, or anyone could connect without TLS")
        self.peer_scheme = legacy.find_peer_scheme(self.name, self.members, environment)

    def defaults(self) -> dict[str, str]:
        """Return the values of flags, by their names."""
        scheme = self._client_schemes[0]
        founders = (f"{name}={self.peer_scheme}://{name}:2380" for name in self.members[:FOUNDERS])
        flags = {
            "initial-cluster": ",".join(founders),
            "initial-cluster-token": f"etcdpy-compose-{self._environment.get(PROJECT, '')}",
            "join": ",".join(f"{scheme}://{name}:2379" for name in self.members),
            "listen-client-urls": ",".join(f"{served}://0.0.0.0:2379" for served in self._client_schemes),
            "advertise-client-urls": f"{scheme}://{self.name}:2379",
            "listen-peer-urls": f"{self.peer_scheme}://0.0.0.0:2380",
            "initial-advertise-peer-urls": f"{self.peer_scheme}://{self.name}:2380",
        }
        return flags | self._peer_tls() | self._client_tls()

    def _peer_tls(self) -> dict[str, str]:
        if self._is_set("ETCD_PEER_CERT_FILE"):
            return {}
        # A member whose own port has no TLS yet needs the files to dial the others.
        flags = {"peer-cert-file": PEER_PAIR, "peer-key-file": PEER_PAIR, "peer-trusted-ca-file": CA}
        # The CA may also sign clients' certificates, so require the peers' common name.
        if self.peer_scheme == "https":
            flags |= {"peer-client-cert-auth": "true", "peer-cert-allowed-cn": PEER_NAME}
        return flags

    def _client_tls(self) -> dict[str, str]:
        if "https" not in self._client_schemes or self._is_set("ETCD_CERT_FILE"):
            return {}
        flags = {"cert-file": SERVER_PAIR, "key-file": SERVER_PAIR, "join-cacert": CA}
        if self._asks_for_certificates:
            flags |= {"trusted-ca-file": CA, "join-cert": PEER_PAIR, "join-key": PEER_PAIR}
        return flags

    def _is_set(self, *names: str) -> bool:
        return any(self._environment.get(name) for name in names)

    def drop_join_password(self, environment: MutableMapping[str, str]) -> list[str]:
        """Remove the join password, which would override root's even if it is outdated. Return warnings."""
        if not self._is_set(PASSWORD, PASSWORD_FILE) or self._is_set("ETCD_JOIN_USER"):
            return []
        return [
            f"{name} has no effect, because members join with the root password; remove it from .env"
            for name in JOIN_PASSWORDS
            if environment.pop(name, "")
        ]

    def prepare(self, config: Config) -> None:
        """Check the loaded settings, and give up the rights of root. Raises ConfigError."""
        variables = image_variables.take_auth_variables(dict(self._environment))
        password, _ = image_variables.read_root_password(variables)
        legacy.check_volume(config, self._environment)
        clone_memory.claim_volume(
            config.data_dir,
            self._environment,
            is_check=self._is_check,
            has_running_peer=lambda: bool(legacy.ask_peers(self.name, self.members)),
        )
        is_strict = self._is_check or self.peer_scheme == "https"
        # If an auth variable is set, the server's own check at its start decides.
        if is_strict and not variables:
            _check_protected(config, self._environment.get(PUBLISH_IP, ""))
        config.follows_root_password = True
        if password and self.peer_scheme == "http" and not self._is_check:
            legacy.keep_stored_password(config, password)
        # A cluster of 0.9.0 without TLS ran as root, and its Compose override file may mount files that only
        # root can read. So a member whose peer URL is still `http` keeps running as root.
        if is_strict and os.geteuid() == 0:
            _become_member_user(config)


def _client_schemes(setting: str) -> tuple[str, ...]:
    """Return the schemes of the client port. The first one is advertised."""
    word = setting.strip().lower()
    if word in YES:
        return ("https",)
    # If the variable has any value, even `false`, the Compose file gives the CA to `etcdctl` in the
    # container, which then uses TLS. So `false` must serve TLS too.
    if word == "optional" or word in image_variables.NO:
        return ("http", "https")
    if word:
        raise ConfigError(f"{TLS} is {setting!r}; it must be true or optional")
    return ("http",)


def _check_protected(config: Config, address: str) -> None:
    """Raise ConfigError if other machines could use a member that has no root password."""
    with suppress(ValueError):
        if ip_address(address.strip("[]")).is_loopback:
            return
    urls = (*config.listen_client_urls, *config.listen_client_http_urls)
    if (config.client_cert_auth or config.trusted_ca_file) and all(url.is_secure for url in urls):
        return
    has_join_login = config.join_password or config.join_password_file
    if read_switch(layout(config).backend) if has_data(config) else has_join_login:
        return
    raise ConfigError(
        f"with {PUBLISH_IP}={address}, everyone who reaches this machine would have full access",
        hint=f"in .env, set {PASSWORD}, or {TLS}=true and ETCD_CLIENT_CERT_AUTH=true. "
        f"To serve without a login, set {ALLOW_NONE}=yes",
    )


def _become_member_user(config: Config) -> None:
    """Give the member's files to its user, and switch to it. Root owns them after a restore or 0.9.0."""
    failures: dict[str, OSError] = {}
    for path in _own_files(config):
        try:
            if path.lstat().st_uid != MEMBER_USER:
                os.chown(path, MEMBER_USER, MEMBER_USER, follow_symlinks=False)
        except FileNotFoundError:  # a running member has deleted it
            pass
        except OSError as error:  # for example on NFS, where the user may be able to write anyway
            failures.setdefault(str(error.strerror), error)
    for failure in failures.values():
        sys.stderr.write(f"warning: cannot give a file to the user {MEMBER_USER}: {failure}\n")
    os.setgroups([])
    os.setgid(MEMBER_USER)
    os.setuid(MEMBER_USER)
    # Without this, /proc/self stays owned by root after the change of user.
    c_library().prctl(PR_SET_DUMPABLE, 1, 0, 0, 0)
    os.environ["HOME"] = "/"


def _own_files(config: Config) -> Iterator[Path]:
    """Yield the data and the archive. The archive's directory may also have other files of the host."""
    trees = [config.data_dir, *filter(None, [config.wal_dir])]
    if config.backup_url and (archive := directory_of(config)) is not None:
        if archive.is_relative_to(BACKUP):
            clone_memory.install_archive(archive)
        if is_directory(archive):
            yield archive
            trees += [path for path in archive.iterdir() if TIMELINE_ID.fullmatch(path.name)]
            trees += [archive / ENCRYPTED, archive / PROBE_NAME]
    for tree in trees:
        yield tree
        with suppress(PermissionError):  # on NFS, root may see less than the user
            yield from list_tree(tree)
