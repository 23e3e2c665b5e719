"""A slip of spelling asks for its setting. A name with another word belongs to another program."""

import pytest

from etcdpy.config.harms import judge_start
from etcdpy.config.sources import load
from etcdpy.config.validation import find_warnings
from etcdpy.config.value_types import ConfigError

# No port has a CA, and nothing names a cluster or a directory, so each request for those refuses the start.
EXPOSED = [
    "--listen-client-urls=https://10.0.0.1:2379",
    "--listen-peer-urls=https://10.0.0.1:2380",
    "--initial-advertise-peer-urls=https://10.0.0.1:2380",
]
OTHERS = {
    "service links": """PORT PORT_2379_TCP PORT_2379_TCP_ADDR SERVICE_HOST SERVICE_PORT SERVICE_PORT_CLIENT
        CLIENT_PORT CLIENT_SERVICE_HOST PEER_PORT DISCOVERY_PORT DISCOVERY_SERVICE_HOST DATA_PORT JOIN_PORT
        BACKUP_PORT BACKUP_SERVICE_PORT HEADLESS_PORT CLUSTER_CLIENT_PORT RESTORE_OPERATOR_PORT""",
    "images": """BASE_DIR VOLUME_DIR CONF_DIR SNAPSHOTS_DIR CLUSTER_DOMAIN ON_K8S INIT_SNAPSHOT_FILENAME
        START_FROM_SNAPSHOT ACTIVE_ENDPOINTS EXTRA_AUTH_FLAGS ROOT_USER ROOT_PASSWORD_LENGTH
        DISCOVERY_SVC DISCOVERY_SERVICE DISCOVERY_SERVER DISCOVERY_DNS DISCOVERY_URL""",
    "clients": """HOSTS URL SRV PROTOCOL USERNAME PASSWORD CACERT CERT KEY CA_CERT CA_CERT_FILE CA_KEY_FILE
        CLIENT_CERT CLIENT_CRT_FILE CLIENT_CSR_FILE CLIENT_PEM_FILE CLIENT_CONFIG_FILE CLIENT_CERT_DIR""",
    "installers": """INITIAL_CLUSTER_NAME INITIAL_CLUSTER_SIZE INITIAL_CLUSTER_IP INITIAL_CLUSTER_IPS
        INITIAL_CLUSTER_PORT INITIAL_CLUSTER_1 INITIAL_CLUSTER_TYPE OLD_INITIAL_CLUSTER INITIAL_MEMBER
        EVENTS_INITIAL_CLUSTER EVENTS_DATA_DIR DATA_DISK DATADISK DATA_DEV DATA_DRIVE DATA_ID DATA_UID
        DATA_DIR_OLD DATA_DIR_MODE DATA_DIR2 OLD_DATA_DIR NEW_DATA_DIR META_DIR WAL_DISK WAL_SIZE CONFIG_DIR
        CONFIG_MODE CONFIG_FILE_MODE JOINED JOIN_IP PEER_CSR_FILE PEER_CA_KEY_FILE PEER_CERT_ALLOWED_DAYS""",
    "backup scripts": """BACKUP BACKUPS BACKUP_DIR BACKUPDIR BACKUP_HOUR BACKUPHOUR BACKUP_HOURS BACKUP_USER
        BACKUP_UID BACKUP_RUN BACKUP_RULE BACKUP_LOG BACKUP_TTL BACKUP_SSL BACKUP_FULL BACKUP_FILE BACKUP_NUM
        BACKUP_S3_URL BACKUP_PING_URL BACKUP_CRON BACKUP_BUCKET BACKUP_PREFIX BACKUP_RETENTION_DAYS""",
}
SLIPS = {
    "DATA_DIR": "DATADIR DATA_DRI DATADRI DATA_DR DATA_DIRR DATA_DIRS DTA_DIR DATE_DIR DAAT_DIR DATA__DIR",
    "WAL_DIR": "WALDIR WALL_DIR WAL_DIRECTORY WLA_DIR",
    "CONFIG_FILE": "CONF_FILE CONFIGFILE CONFIG_FLIE CONFG_FILE",
    "INITIAL_CLUSTER": "INITAL_CLUSTER INTIAL_CLUSTERS INIT_CLUSTER INITIAL_CLUSER INITAIL_CLUTSER",
    "INITIAL_CLUSTER_STATE": "INITIAL_CLUSTER_STATUS INITAL_CLUSTER_STATE INITIAL_CLUSTER_STAT",
    "DISCOVERY_SRV": "DISCOVERY_SVR DISCOVER_SRV DISCOVERY_SERV",
    "BACKUP_URL": "BACKUP_URI BACKUP_URLS BACKUP_ULR BACK_UP_URL BAKUP_URL BACKUPS_URL",
    "ROOT_PASSWORD": "ROOT_PASWORD ROOT_PASSWD ROOT_PASS ROOT_PASSWORT ROOT_USER_PASSWORD AUTH_ROOT_PASSWORD",
    "TRUSTED_CA_FILE": "TRUSTED_CA TRUST_CA_FILE TRUSTED_CAFILE CLIENT_TRUSTED_CA_FILE TRUSTED_CA_CERT_FILE",
    "CLIENT_CERT_AUTH": "CLIENT_AUTH CLIENT_CRT_AUTH CLIENT_CERTIFICATE_AUTH TLS_CLIENT_CERT_AUTH",
    "PEER_CLIENT_CERT_AUTH": "PEER_CERT_AUTH PEER_CLIENT_CERT_AUHT PEER_CLIENT_CERT_AUTH_ENABLED",
}


def refusal(flags, variables):
    try:
        judge_start(load(flags, variables, []), has_data=False, has_password=False)
    except ConfigError as error:
        return f"{error}; {error.hint}"
    return ""


@pytest.mark.parametrize("owner", OTHERS)
@pytest.mark.parametrize("value", ["existing", "true"])
def test_the_variables_of_other_programs_stop_no_start(owner, value):
    assert not refusal(EXPOSED, {f"ETCD_{name}": value for name in OTHERS[owner].split()})


@pytest.mark.parametrize("meant", SLIPS)
def test_a_slip_of_spelling_stops_a_first_start(meant):
    value = "true" if meant.endswith("AUTH") else "existing"
    for name in SLIPS[meant].split():
        assert f"did you mean ETCD_{meant}?" in refusal(EXPOSED, {f"ETCD_{name}": value}), name


@pytest.mark.parametrize(
    "setting",
    [
        "ROOT_PASSWORD_SECRET=x",
        "ROOT_PASSWORD_HASH=x",
        "INIT_ROOT_PASSWORD=x",
        "USE_CLIENT_CERT_AUTH=true",
        "PEER_TRUSTED_CA_CERT=ca.pem",
        "PEER_CERT_ALLOWED_CN_LIST=a",
        "BACKUP_RECIPIENT_KEY=age1",
        "CONFIG_FILE_PATH=etcd.yml",
        "INITIAL_CLUSTER_URLS=a=https://a:2380,b=https://b:2380",
    ],
)
def test_another_word_does_not_hide_a_protection_or_a_list_of_members(setting):
    name, _, value = setting.partition("=")
    assert "is not a known variable" in refusal([*EXPOSED, "--backup-url=/archive"], {f"ETCD_{name}": value})


@pytest.mark.parametrize(
    ("key", "is_refused"),
    [
        ("backup-recipients", True),
        ("backup-recepient", True),
        ("backup-age-recipient", True),
        ("inital-cluster", True),
        ("backup-mail-recipient", False),
        ("initial-cluster-name", False),
        ("data-disk", False),
    ],
)
def test_the_keys_of_a_file_follow_the_same_rule(tmp_path, key, is_refused):
    (tmp_path / "etcd.yml").write_text(f"backup-url: /archive\n{key}: a\n")
    assert bool(refusal([f"--config-file={tmp_path}/etcd.yml"], {})) == is_refused


@pytest.mark.parametrize("output", ["STDERR", "stdout.", "stderr", "stderr.log", "./stderr"])
def test_a_log_file_that_is_named_like_a_stream_causes_a_warning(output):
    warnings = find_warnings(load([f"--log-outputs={output}"], {}, []))
    assert ("names the file" in str(warnings)) == (output in ("STDERR", "stdout."))
