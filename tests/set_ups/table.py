"""Reads `table.toml`, and turns a row into a command line, an environment and a config file.

A row's `flags`, `variables` and `file` are words of the form `flag-name=value`, where a later one wins. An
upper-case name is a variable's own. `+name` stands for one of the `GROUPS`. The variables in `first`, and the
file `password`, are gone at the last start. `harm` is a part of the message that refuses the first start.
"""

import tomllib
from dataclasses import dataclass
from pathlib import Path
from string import Template

import yaml

from etcdpy.config.flags import FLAGS, variable_of

IP = "10.0.0.1"
CIPHERS = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"


def _addresses(scheme: str, host: str, cluster: str) -> str:
    clients = f"listen-client-urls={scheme}://{host}:2379 advertise-client-urls={scheme}://{host}:2379"
    peers = f"listen-peer-urls={scheme}://{host}:2380 initial-advertise-peer-urls={scheme}://{host}:2380"
    return f"name=m1 {clients} {peers} initial-cluster={cluster}"


GROUPS = {
    "http": f"data-dir=data {_addresses('http', IP, '$http_cluster')}",
    "https": f"data-dir=data {_addresses('https', IP, '$https_cluster')}",
    "loopback": _addresses("http", "127.0.0.1", "m1=http://127.0.0.1:2380"),
    "any-address": "listen-client-urls=http://0.0.0.0:2379 listen-peer-urls=http://0.0.0.0:2380",
    "client-pair": "cert-file=member.pem key-file=member.key",
    "client-ca": "trusted-ca-file=ca.pem",
    "peer-pair": "peer-cert-file=member.pem peer-key-file=member.key",
    "peer-ca": "peer-trusted-ca-file=ca.pem",
    "mutual-tls": "+client-pair +client-ca client-cert-auth=true "
    "+peer-pair +peer-ca peer-client-cert-auth=true",
    "sample": """
        name=default data-dir= wal-dir= snapshot-count=10000 heartbeat-interval=100 election-timeout=1000
        quota-backend-bytes=0 listen-peer-urls=http://localhost:2380 listen-client-urls=http://localhost:2379
        max-snapshots=5 max-wals=5 cors= initial-advertise-peer-urls=http://localhost:2380
        advertise-client-urls=http://localhost:2379 discovery= discovery-fallback=proxy discovery-proxy=
        discovery-srv= initial-cluster= initial-cluster-token=etcd-cluster initial-cluster-state=new
        strict-reconfig-check=false enable-pprof=true +v2-proxy cert-file= key-file= client-cert-auth=false
        trusted-ca-file= auto-tls=false peer-cert-file= peer-key-file= peer-client-cert-auth=false
        peer-trusted-ca-file= peer-auto-tls=false self-signed-cert-validity=1 log-level=debug logger=zap
        log-outputs=[stderr] force-new-cluster=false auto-compaction-mode=periodic
        auto-compaction-retention='1' cipher-suites=[$ciphers]
        tls-min-version=TLS1.2 tls-max-version=TLS1.3""",
    "v2-proxy": "proxy='off' proxy-failure-wait=5000 proxy-refresh-interval=30000 proxy-dial-timeout=1000 "
    "proxy-write-timeout=5000 proxy-read-timeout=0",
    # The scripts of Bitnami's image export all of these, also the empty ones.
    "bitnami": "data-dir=data name= log-level=info listen-client-urls=http://0.0.0.0:2379 "
    "advertise-client-urls=http://127.0.0.1:2379 initial-cluster= listen-peer-urls= "
    "initial-advertise-peer-urls= initial-cluster-token= auto-tls=false cert-file= key-file= "
    "trusted-ca-file= client-cert-auth=false peer-auto-tls=false BITNAMI_DEBUG=false ETCD_BASE_DIR=base "
    "ETCD_VOLUME_DIR=volume ETCD_BIN_DIR=bin ETCD_CONF_DIR=conf ETCD_DEFAULT_CONF_DIR=conf.default "
    "ETCD_TMP_DIR=tmp ETCD_CONF_FILE=conf/etcd.yaml ETCD_SNAPSHOTS_DIR=/snapshots "
    "ETCD_SNAPSHOT_HISTORY_LIMIT=1 ETCD_INIT_SNAPSHOTS_DIR=/init-snapshot ETCD_NEW_MEMBERS_ENV_FILE=envs "
    "ETCD_DAEMON_USER=etcd ETCD_DAEMON_GROUP=etcd ETCD_CLUSTER_DOMAIN= ETCD_START_FROM_SNAPSHOT=no "
    "ETCD_DISASTER_RECOVERY=no ETCD_ON_K8S=no ETCD_INIT_SNAPSHOT_FILENAME= ETCD_EXTRA_AUTH_FLAGS=",
}


@dataclass(frozen=True)
class SetUp:
    source: str
    flags: str = ""
    variables: str = ""
    file: str = ""
    first: str = ""
    harm: str = ""

    def prepare(
        self, directory: Path, *, has_secrets: bool, size: int = 1
    ) -> tuple[list[str], dict[str, str]]:
        """Write the member's files into its working directory. Return its arguments and variables."""
        (directory / "password").unlink(missing_ok=True)
        if has_secrets:
            (directory / "password").write_text("secret\n")
        arguments = [f"--{name}={value}" for name, value in _settings(self.flags, size).items()]
        if self.file:
            (directory / "etcd.yml").write_text(_yaml(_settings(self.file, size)))
            arguments.append("--config-file=etcd.yml")
        words = _settings(f"{self.variables} {self.first if has_secrets else ''}", size)
        return arguments, {name if name.isupper() else variable_of(name): words[name] for name in words}


def _settings(words: str, size: int) -> dict[str, str]:
    values = {"ip": IP, "ciphers": CIPHERS}
    for scheme in ("http", "https"):
        values[f"{scheme}_cluster"] = ",".join(f"m{n}={scheme}://10.0.0.{n}:2380" for n in range(1, size + 1))
    settings: dict[str, str] = {}
    for word in words.split():
        if word.startswith("+"):
            settings |= _settings(GROUPS[word[1:]], size)
        else:
            name, _, value = word.partition("=")
            settings[name] = Template(value).substitute(values)
    return settings


def _yaml(settings: dict[str, str]) -> str:
    document: dict = {}
    for name, value in settings.items():
        block, _, key = ((name in FLAGS and FLAGS[name].file_key) or name).rpartition("/")
        (document.setdefault(block, {}) if block else document)[key] = yaml.safe_load(value)
    return yaml.safe_dump(document)


TABLE = {
    name: SetUp(**row) for name, row in tomllib.loads(Path(__file__).with_suffix(".toml").read_text()).items()
}
