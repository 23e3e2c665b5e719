"""A setting that a config file or a byte order mark disables must not cost data, or expose it."""

import asyncio
from dataclasses import replace

import pytest

from etcdpy import embed
from etcdpy.commands import cli
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.config.value_types import ConfigError

CLUSTER = "--initial-cluster=default=http://localhost:2380,b=http://127.0.0.1:2"


@pytest.fixture
def check(tmp_path, monkeypatch, capsys):
    """Return a function that runs `--check-config` with a config file, and returns its errors."""
    monkeypatch.chdir(tmp_path)

    def errors(content, *flags):
        (tmp_path / "etcd.yml").write_text(content)
        cli.main(["--check-config", "--config-file=etcd.yml", *flags])
        return [line for line in capsys.readouterr().err.splitlines() if line.startswith("error")]

    return errors


def start_once(config):
    async def run():
        await (await embed.start(config, Logger.silent())).stop()

    asyncio.run(run())


@pytest.mark.parametrize(
    ("content", "flag", "consequence"),
    [
        ("name: default", "--data-dir=data", "start without data in default.etcd"),
        ("name: default", CLUSTER, "a separate cluster"),
        ("name: default", "--discovery-srv=example.org", "a separate cluster"),
        ("backup-url: ./archive", "--backup-recipient=age1x", "would not be encrypted"),
    ],
)
@pytest.mark.parametrize("is_variable", [False, True])
def test_the_start_is_refused(check, monkeypatch, content, flag, consequence, is_variable):
    name, _, value = flag.partition("=")
    if is_variable:
        monkeypatch.setenv(f"ETCD_{name[2:].upper().replace('-', '_')}", value)
    (error,) = check(content, *([] if is_variable else [flag]))
    assert name in error
    assert consequence in error


def test_a_setting_that_the_file_has_too_is_no_error(check):
    assert check("data-dir: data", "--data-dir=other") == []
    assert check("name: default", "--backup-recipient=age1x") == []


def test_only_a_member_without_data_refuses_an_ignored_data_directory(tmp_path):
    config = Config.for_test(tmp_path)
    with pytest.raises(ConfigError, match="ETCD_DATA_DIR is ignored"):
        start_once(replace(config, ignored=frozenset(["data-dir"])))
    start_once(config)
    start_once(replace(config, ignored=frozenset(["data-dir"])))
