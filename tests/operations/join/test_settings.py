"""The settings of `--join`, and the errors that come before any request."""

import asyncio
import re
import shutil
from dataclasses import replace

import pytest

from etcdpy import embed
from etcdpy.commands import config_check
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.config.sources import UsageError, hide_secrets, load
from etcdpy.config.validation import check
from etcdpy.config.value_types import ConfigError
from etcdpy.operations.join.cluster_api import ClusterApi
from etcdpy.operations.join.founding import founding_cluster
from etcdpy.server.startup.bootstrap import DataDirectoryError
from etcdpy.state.cluster import MemberRecord, Url
from etcdpy.state.cluster.bootstrap import BootstrapError
from etcdpy.testing.ports import free_ports

pytestmark = pytest.mark.land

JOIN = "--join=http://127.0.0.1:1"


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        (["--join=http://root:s3cret@127.0.0.1:1"], "must not contain credentials"),
        (["--join=http://127.0.0.1:1,http://root:s3cret/,x@127.0.0.1:2"], "must not contain credentials"),
        (["--join", "root:s3cret@127.0.0.1:1"], "must not contain credentials"),
        ([JOIN, "--join-password", "s3cret"], "other users could read"),
        ([JOIN, "--join-user=root:s3cret"], "takes only a name"),
        ([JOIN, "--join-cert=a"], "must both be set"),
        ([JOIN, "--join-optional-urls=http://root:s3cret@127.0.0.1:1"], "must not contain credentials"),
        (["--join-optional-urls=http://127.0.0.1:1"], "needs --join"),
        ([JOIN, "--discovery-srv=localhost"], "cannot be combined with discovery"),
    ],
)
def test_bad_settings_are_refused_without_showing_secrets(flags, error):
    with pytest.raises((ConfigError, UsageError), match=error) as refused:
        check(load(flags, {}, []))
    assert "s3cret" not in repr((refused.value, hide_secrets(flags)))


def test_password_of_the_variable_is_not_shown():
    messages = []
    config = load([JOIN], {"ETCD_JOIN_PASSWORD": "s3cret"}, messages)
    assert config.join_password == "s3cret"
    assert "s3cret" not in repr((config, messages))


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        (["--join-password-file=missing"], "missing: No such file"),
        (["--join-password-file=/dev/null"], "is empty"),
        (["--join=http://a..b:1"], "cannot use http://a..b:1: the host name has an empty"),
        (["--join=https://127.0.0.1:1,http://127.0.0.1:2"], "with and without TLS"),
        (["--join-user=admin"], "needs --join-password-file"),
        (["--join=https://127.0.0.1:1", "--join-cacert=missing"], "cannot use its TLS files: .*missing"),
    ],
)
def test_unusable_urls_and_credentials(flags, error):
    with pytest.raises(ConfigError, match=error):
        ClusterApi(load([JOIN, *flags], {}, []))


@pytest.mark.parametrize(
    ("flags", "may_found"),
    [
        ([], False),
        (["--name=a"], False),
        (["--name=a", "--initial-cluster=a=http://localhost:2380"], True),
        (["--name=a", "--initial-cluster=b=http://localhost:2380"], False),
        (
            ["--name=a", "--initial-cluster=a=http://localhost:2380", "--initial-cluster-state=existing"],
            False,
        ),
    ],
)
def test_only_a_listed_member_of_a_new_cluster_may_found(flags, may_found):
    assert (founding_cluster(load([JOIN, *flags], {}, [])) is not None) == may_found


def test_check_of_the_settings_knows_the_flag(tmp_path):
    flags = [JOIN, "--name=a", "--initial-cluster=b=http://127.0.0.1:2", f"--data-dir={tmp_path}"]
    assert config_check.report(load(flags, {}, []), [])
    assert not config_check.report(load([*flags, "--join-password-file=missing"], {}, []), [])


def test_credentials_go_only_to_advertised_urls_like_those_of_the_flag():
    urls = ("https://b:2379", "http://b:2379", "https://localhost:2379", "https://0.0.0.0:2379", "invalid")
    api = ClusterApi(load(["--join=https://a:2379"], {}, []))
    assert api.usable_urls([MemberRecord(1, client_urls=urls)]) == ["https://b:2379"]


def member_settings(directory, name, **changes):
    urls = (Url(f"http://127.0.0.1:{free_ports(1)[0]}"),)
    peers = {"listen_peer_urls": urls, "initial_advertise_peer_urls": urls}
    return replace(Config.for_test(directory / name), name=name, **peers, **changes)


def test_member_with_a_small_quota_is_refused_before_it_is_added(tmp_path):
    async def scenario():
        async with embed.member(member_settings(tmp_path, "a")) as first:
            urls = tuple(map(Url, first.client_urls))
            with pytest.raises(BootstrapError, match="10000 bytes, is too small for the database"):
                await embed.start(
                    member_settings(tmp_path, "b", join=urls, quota_backend_bytes=10_000), Logger.silent()
                )
            assert len(first.member.state.membership.members) == 1

    asyncio.run(scenario())


@pytest.mark.parametrize("password", ["", "s3cret"])
@pytest.mark.parametrize(
    "address", ["etcd-0..svc:2379", f"{'a' * 64}.svc:2379", "$(NAME).svc:2379", "127.0.0.1:99999"]
)
def test_unusable_advertised_url_counts_as_silent(address, password):
    async def scenario():
        api = ClusterApi(load([JOIN], {}, []), password)
        try:
            return await api.list_members([Url.parse(f"http://{address}")])
        finally:
            await api.close()

    (listing,) = asyncio.run(scenario())
    assert not listing.is_answered
    assert re.search("the host name has|port must be", str(listing.error))


def test_embedded_member_joins_but_not_with_a_database_whose_log_is_missing(tmp_path):
    async def scenario():
        async with embed.member(member_settings(tmp_path, "a")) as first:
            config = member_settings(tmp_path, "b", join=tuple(map(Url, first.client_urls)))
            async with embed.member(config) as second:
                assert [one.name for one in second.member.state.membership.voters] in (["a", "b"], ["b", "a"])
            shutil.rmtree(tmp_path / "b/member/wal")
            with pytest.raises(DataDirectoryError, match="there is no log"):
                await embed.start(config, Logger.silent())

    asyncio.run(scenario())


def test_an_empty_variable_is_ignored_beside_a_config_file(tmp_path):
    (tmp_path / "config.yml").write_text("name: a")
    assert not load([f"--config-file={tmp_path / 'config.yml'}"], {"ETCD_JOIN": ""}, []).is_set("join")
