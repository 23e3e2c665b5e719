"""A setting that is misspelt, empty or disabled by a config file must not cost data, or expose it."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from etcdpy import embed
from etcdpy.commands import cli, config_check
from etcdpy.commands.container import entry_point, volume_choice
from etcdpy.config.flags import variable_of
from etcdpy.config.harms import judge_start
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.config.sources import load
from etcdpy.config.value_types import ConfigError
from etcdpy.server.member.origin import ORIGIN_NAME
from tests.support.inprocess import run

pytestmark = pytest.mark.land

CLUSTER = "default=http://localhost:2380,b=http://127.0.0.1:2"
REMOTE = {"initial-advertise-peer-urls": "http://10.0.0.1:2380"}
BACKUP = {"backup-url": "file:///archive"}
NO_DATA = "start without data in default.etcd"
SEPARATE = "a separate cluster"
PLAIN = "would not be encrypted"
OPEN = "full access"


@pytest.fixture
def harm(tmp_path, monkeypatch):
    """Return a function that returns the refusal of a start, or ""."""
    monkeypatch.chdir(tmp_path)

    def judge(flags=(), variables=(), file=None, *, has_data=False):
        arguments = [f"--{name}={value}" for name, value in dict(flags).items()]
        if file is not None:
            Path("etcd.yml").write_text("".join(f"{key}: {value}\n" for key, value in file.items()))
            arguments.append("--config-file=etcd.yml")
        monkeypatch.setattr(os, "environ", dict(variables))
        config, password = cli.load_settings(arguments, [])
        try:
            judge_start(config, has_data=has_data, has_password=bool(password))
        except ConfigError as error:
            return f"{error}; {error.hint}"
        return ""

    return judge


@pytest.mark.parametrize(
    ("others", "name", "value", "consequence"),
    [
        ({}, "data-dir", "data", NO_DATA),
        ({}, "wal-dir", "wal", NO_DATA),
        ({}, "initial-cluster", CLUSTER, SEPARATE),
        ({}, "discovery-srv", "example.org", SEPARATE),
        ({}, "join", "http://127.0.0.1:1", SEPARATE),
        ({"initial-cluster": CLUSTER}, "initial-cluster-state", "existing", "instead of joining"),
        ({}, "backup-url", "file:///archive", "would not be made"),
        (BACKUP, "backup-recipient", "age1x", PLAIN),
    ],
)
def test_a_setting_that_is_not_read_stops_only_a_first_start(harm, others, name, value, consequence):
    file = {"name": "default", **others}
    variable = variable_of(name)
    for slip in (
        {"flags": {name: value}, "file": file},
        {"variables": {variable: value}, "file": file},
        {"file": file | {f"{name}s": value}},
        {"file": file | {variable: value}},
        {"file": file | {"etcd": f"{{{name}: '{value}'}}"}},
        {"flags": others, "variables": {f"{variable}S": value}},
        {"flags": others, "variables": {variable.lower(): value}},
        {"flags": others, "variables": {variable.replace("ETCD", "ETCDPY"): value}},
    ):
        assert consequence in harm(**slip), slip
        assert not harm(**slip, has_data=True)
    assert not harm({name: value}, {f"{variable}S": value}, file | {name: value, f"{name}s": value})


@pytest.mark.parametrize("name", ["ETCD_DATA_DIRECTORY", "ETCD_DATADIR", "ETCD_CONFIG_FLIE"])
def test_a_near_miss_counts_only_without_the_real_setting(harm, name):
    assert NO_DATA in harm(variables={name: "other"})
    assert not harm({"data-dir": "data"}, {name: "other"})
    assert not harm(variables={name: ""})


def test_a_script_may_keep_the_path_of_the_config_file_in_a_variable(harm):
    assert not harm(variables={"ETCD_CONF_FILE": "etcd.yml"}, file={"name": "a"})


def test_a_block_is_a_near_miss_of_the_settings_that_begin_with_its_name(harm):
    assert "would not be made; did you mean backup-url" in harm(file={"backup": "{url: 'file:///archive'}"})
    assert PLAIN in harm(file=BACKUP | {"backup": "{recipient: age1x}"})
    assert NO_DATA in harm(file={"data": "{dir: other}"})
    assert not harm(file={"backup": "{schedule: daily}", "client-transport-security": "{other: a}"})


def test_the_place_that_is_used_anyway_is_no_other_place(harm):
    assert not harm(variables={"ETCD_DATADIR": "./default.etcd"})


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("data-dir", "~/etcd"),
        ("data-dir", "~etcd/data"),
        ("data-dir", "${STATE_DIRECTORY}"),
        ("data-dir", "/data/etcd-$HOSTNAME"),
        ("data-dir", "/data/{{ name }}"),
        ("data-dir", "%APPDATA%/etcd"),
        ("name", "$(POD_NAME)"),
        ("wal-dir", "$disk/wal"),
        ("backup-url", "file:///backup/${CLUSTER}"),
        ("data-dir", "/var/lib/etcd-$hostname"),
        ("backup-url", "s3://bucket/$CLUSTER"),
        ("audit-log-path", "~/audit.log"),
    ],
)
def test_a_place_that_nothing_has_expanded_stops_only_a_first_start(harm, name, value):
    for slip in (
        {"file": {name: f"'{value}'"}},
        {"flags": {name: value}},
        {"variables": {variable_of(name): value}},
    ):
        assert f"--{name} has ~ or a variable" in harm(**slip)
        assert not harm(**slip, has_data=True)


def test_a_place_may_have_an_unusual_name(harm):
    for path in ("/PROGRA~1/etcd", "//host/c$/etcd", "/data/100%", "/data/a$b", "/data/{a}"):
        assert not harm({"data-dir": path, "name": "$A", "backup-url": "file:///a%20b%C3%A9"})
    Path("$DATA").mkdir()
    assert not harm({"data-dir": "$DATA"})


def test_the_cluster_that_is_created_anyway_is_no_other_cluster(harm):
    file = REMOTE | {"name": "a"}
    assert not harm(variables={"ETCD_INITIAL_CLUSTER": "a=http://10.0.0.1:2380"}, file=file)
    assert SEPARATE in harm(variables={"ETCD_INITIAL_CLUSTER": "a=http://10.0.0.2:2380"}, file=file)


def test_the_default_of_the_image_is_not_the_real_setting(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(volume_choice, "default_data_directory", lambda: (tmp_path, []))
    monkeypatch.setattr(os, "environ", {"ETCD_DATADIR": "/data", "ALLOW_NONE_AUTHENTICATION": "yes"})
    assert entry_point.main(["--check-config"]) == 1
    assert f"without data in {tmp_path}; did you mean ETCD_DATA_DIR?" in capsys.readouterr().err


@pytest.mark.parametrize(
    "slip",
    [
        {"variables": {"ETCD_ROOT_PASWORD": "hunter2"}},
        {"variables": {"ETCD_ROOT_PASS": "hunter2", "ALLOW_NONE_AUTHENTICATION": "yes"}},
        {"variables": {"ETCDPY_ROOT_PASSWORD_FILE": "hunter2"}},
        {"file": {"root-password": "hunter2"}},
        {"file": {"auth": "{root_password: hunter2}"}},
    ],
)
def test_a_misplaced_root_password_opens_no_store(harm, slip):
    assert OPEN in harm(**slip)
    assert "hunter2" not in harm(**slip)
    assert not harm(**slip | {"variables": {**slip.get("variables", {}), "ETCD_ROOT_PASSWORD": "a"}})


@pytest.mark.parametrize(
    "name",
    [
        "ALLOW_NONE_AUTHENTIFICATION",
        "ALLOW_NO_AUTHENTICATION",
        "ALLOW_NONE_AUTH",
        "ETCD_ALLOW_NONE_AUTHENTICATION",
        "allow_none_authentication",
    ],
)
def test_a_misspelt_demand_for_a_login_opens_no_store(harm, name):
    assert OPEN in harm(variables={name: "no"})
    assert OPEN in harm(variables={name: "yes", "ETCD_ROOT_PASSWORD": ""})
    assert not harm(variables={name: "yes"})
    assert not harm(variables={name: "no", "ETCD_ROOT_PASSWORD": "a"})
    assert not harm(variables={name: "no", "ALLOW_NONE_AUTHENTICATION": "yes"})
    assert not harm({"initial-cluster": CLUSTER}, {name: "no"})  # another founder may have the password


def test_the_switches_of_other_programs_demand_no_login(harm):
    names = ("ALLOW_BASIC_AUTHENTICATION", "ALLOW_EMPTY_PASSWORD", "ALLOW_ANONYMOUS_LOGIN", "ALLOW_OAUTH")
    assert not harm(variables=dict.fromkeys(names, "no"))


def test_the_variables_of_clients_and_of_kubernetes_ask_for_nothing(harm):
    names = "PASSWORD PASSWORD_FILE USER ENDPOINTS HOST PORT CACERT DISCOVERY_PORT BACKUP_DIR BACKUP_PORT"
    variables = {f"ETCD_{name}": "a" for name in names.split()}
    assert not harm(variables=variables | {"ETCDCTL_DATA_DIR": "a", "ETCDCTL_DISCOVERY_SRV": "a"})


@pytest.mark.parametrize(
    ("others", "name", "consequence"),
    [
        (BACKUP, "backup-recipient", PLAIN),
        (REMOTE, "initial-cluster", SEPARATE),
        (REMOTE, "join", SEPARATE),
        (REMOTE, "discovery-srv", SEPARATE),
        ({"backup-recipient": "age1x"}, "backup-url", "would not be made"),
        ({"backup-retention": "48h"}, "backup-url", ""),
        ({"backup-recipient": "none"}, "backup-url", ""),
        ({}, "backup-url", ""),
        ({}, "backup-recipient", ""),
        ({}, "initial-cluster", ""),
        ({}, "join", ""),
        ({}, "discovery-srv", ""),
        (REMOTE | {"initial-cluster": "default=http://10.0.0.1:2380"}, "join", ""),
        (REMOTE | {"discovery-srv": "example.org"}, "initial-cluster", ""),
        (REMOTE, "data-dir", ""),
    ],
)
def test_an_empty_setting_stops_only_a_first_start_that_needs_it(harm, others, name, consequence):
    for slip in (
        {"flags": others | {name: ""}},
        {"flags": others, "variables": {variable_of(name): ""}},
        {"flags": others, "variables": {variable_of(name): "\r"}},
        {"flags": {name: ""}, "file": {"name": "default", **others}},
        {"variables": {variable_of(name): ""}, "file": {"name": "default", **others}},
        {"file": others | {name: ""}},
        {"file": others | {name: "''"}},
    ):
        refusal = harm(**slip)
        is_as_in_the_sample = name in ("initial-cluster", "discovery-srv") and name in slip.get("file", ())
        assert consequence in refusal if consequence and not is_as_in_the_sample else not refusal, slip
        assert not harm(**slip, has_data=True)


@pytest.mark.parametrize("blank", ["", "''", "~", "' '"])
def test_a_blank_key_of_etcd_in_the_file_is_unset(harm, blank):
    file = REMOTE | {"name": "a", "initial-cluster": blank, "discovery-srv": blank}
    assert not harm(file=file)
    assert SEPARATE in harm(file=file | {"join": ""})
    assert SEPARATE in harm(variables={"ETCD_INITIAL_CLUSTER": ""}, file=file)


def test_an_empty_backup_url_is_refused_only_if_another_setting_asks_for_a_backup(harm):
    empty = {"ETCD_BACKUP_URL": "", "ETCD_BACKUP_RECIPIENT": "", "ETCD_BACKUP_RETENTION": ""}
    assert not harm(variables=empty)
    assert "ETCD_BACKUP_URL is empty" in harm(variables=empty | {"ETCD_BACKUP_RECIPIENTS": "age1x"})
    assert not harm(variables=empty | {"ETCD_BACKUP_URL": "none", "ETCD_BACKUP_RECIPIENT": "age1x"})


@pytest.mark.parametrize("value", ["[]", "['']", "' '", "','"])
def test_a_list_without_a_recipient_is_empty(harm, value):
    assert PLAIN in harm(file=BACKUP | {"backup-recipient": value})


def test_the_log_has_no_empty_variable_and_no_misspelt_password():
    messages = []
    load([], {"ETCD_NAME": "", "ETCD_OTHER": "", "ETCD_ROOT_PASWORD": "hunter2"}, messages)
    (message,) = messages
    assert message.fields["hint"] == "did you mean ETCD_ROOT_PASSWORD?"
    assert "hunter2" not in str(message)


def test_a_restore_without_the_wal_directory_counts_as_data(tmp_path, monkeypatch):
    restored = tmp_path / "data/member/wal"
    restored.mkdir(parents=True)
    monkeypatch.setattr(os, "environ", {"ETCD_INITIAL_CLUSTER": ""})
    flags = REMOTE | {"name": "a", "data-dir": tmp_path / "data", "wal-dir": tmp_path / "wal"}
    config, _ = cli.load_settings([f"--{name}={value}" for name, value in flags.items()], [])
    with pytest.raises(ConfigError, match=SEPARATE):
        cli.judge_early(config, "")
    assert not config_check.report(config, [])
    (restored / ORIGIN_NAME).touch()
    cli.judge_early(config, "")
    assert config_check.report(config, [])


def test_an_embedded_member_is_judged_by_its_data(tmp_path):
    async def start_once(config):
        await (await embed.start(config, Logger.silent())).stop()

    config = Config.for_test(tmp_path)
    misspelt = replace(config, unmet=load([], {"ETCD_DATADIR": "data"}, []).unmet)
    with pytest.raises(ConfigError, match="ETCD_DATADIR is not a known variable"):
        run(start_once(misspelt))
    run(start_once(config))
    run(start_once(misspelt))
