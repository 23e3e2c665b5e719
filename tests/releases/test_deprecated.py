"""Deprecated names, commands and metrics work as they did, and say what replaces them."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import pydoc
import signal
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.client import Client, errors, results, rpcs
from etcdpy.client.recipes import waiting_line
from etcdpy.commands.commandline.completion import SHELLS
from etcdpy.commands.ctl import main as ctl
from etcdpy.commands.utl.main import main as etcdpyutl
from etcdpy.config.logs.logger import Level
from etcdpy.foundation import deprecated
from etcdpy.foundation.moved_modules import WARNS_ON_USE
from etcdpy.testing import firewall, namespaces
from etcdpy.testing.cluster import ClusterMember
from etcdpy.testing.firewall import CountedRule, Firewall, NetworkHost, Partition, Rule
from etcdpy.testing.starter import Starter
from tests.releases import stored_data
from tests.support.releases import RELEASES
from tests.support.scrape import scrape

if TYPE_CHECKING:
    from collections.abc import Iterator

UPGRADING = Path(__file__).resolve().parents[2] / "docs" / "operate" / "upgrade.md"
LISTED = "-A INPUT -s 10.0.0.1/32 -c 3 180 -j DROP"


@contextlib.contextmanager
def warns(advice: str) -> Iterator[None]:
    """Expect one warning, at a line of this file."""
    with pytest.warns(DeprecationWarning, match=f"is deprecated; use .*{advice}") as caught:
        yield
    assert [one.filename for one in caught if one.category is DeprecationWarning] == [__file__]


@pytest.mark.parametrize(
    ("module", "old", "new"),
    [
        ("etcdpy.client.errors", "error_of", errors.error_from_status),
        ("etcdpy.client.errors", "error_of_rpc", errors.error_from_rpc),
        ("etcdpy.client.recipes.lock_queue", "QueueCalls", waiting_line.LineCalls),
        ("etcdpy.client.rpcs", "DownRpc", rpcs.ServerStreamRpc),
        ("etcdpy.client.rpcs", "DuplexRpc", rpcs.BidirectionalRpc),
        ("etcdpy.client.values", "KeyValue", results.KeyValue),
        ("etcdpy.client.watch_hub", "Batch", results.Batch),
        ("etcdpy.embed", "StartRefused", embed.StartFailed),
        ("etcdpy.server.config", "Config", embed.Config),
        ("etcdpy.server.config_kinds", "ConfigError", embed.ConfigError),
        ("etcdpy.server.log", "Level", Level),
        ("etcdpy.server.log", "Logger", embed.Logger),
        ("etcdpy.testing.firewall", "Party", NetworkHost),
        ("etcdpy.testing.namespaces", "Place", namespaces.Namespace),
    ],
)
def test_old_name_is_the_new_object(module: str, old: str, new: type) -> None:
    with warns(new.__name__):
        assert getattr(import_module(module), old) is new
    assert old not in dir(import_module(module))
    assert not hasattr(import_module(module), "missing")


def test_renamed_methods(monkeypatch: pytest.MonkeyPatch) -> None:
    with warns("default_initial_cluster"):
        assert embed.Config(name="a").cluster_of_one() == "a=http://localhost:2380"
    with warns("is_enabled_for"):
        assert embed.Logger(Level.WARN, ()).is_on(Level.ERROR)
    monkeypatch.setattr(Starter, "send", lambda self, **order: order)
    with warns("send"):
        assert Starter.__new__(Starter).ask(do="wait") == {"do": "wait"}


def test_help_pages_of_classes_do_not_warn() -> None:
    for one in (embed.Server, embed.Logger, ClusterMember, Firewall, namespaces.Network):
        assert one.__name__ in pydoc.render_doc(one)


def test_place_of_a_member(tmp_path: Path) -> None:
    with warns("command_prefix"):
        member = ClusterMember("m1", tmp_path, 1, 2, place=("nice",), peer_scheme="https")
    assert member == ClusterMember("m1", tmp_path, 1, 2, command_prefix=("nice",), peer_scheme="https")
    with warns("command_prefix"):
        member.place = ("env",)
    with warns("command_prefix"):
        assert member.place == member.command_prefix == ("env",)
    with pytest.warns(DeprecationWarning, match="command_prefix"):
        assert dataclasses.replace(member, place=("time",)).command_prefix == ("time",)
    with pytest.raises(TypeError, match="missing"):
        ClusterMember("m1", tmp_path, 1, 2, missing=())


def test_listed_rules_have_no_counters_in_their_text(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Firewall, "_run", lambda *_: LISTED)
    with warns("rule"):
        expected = CountedRule(3, 180, "-A INPUT -s 10.0.0.1/32 -j DROP")
    with warns("rules"):
        assert Firewall().list("INPUT") == [expected]
    with warns("rules"):
        assert firewall.parse_rule(LISTED) == expected


def test_firewall_without_its_program_is_not_available(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Firewall, "chains", lambda self: [])
    with warns("is_available"):
        assert firewall.is_available()
    monkeypatch.undo()
    assert not Firewall(command=["/nonexistent/iptables"]).is_available()


class ListFirewall(list[Rule]):
    """A firewall with one chain in memory."""

    __hash__ = object.__hash__

    def insert(self, chain: str, rule: Rule) -> None:
        self.append(rule)

    def delete(self, chain: str, rule: Rule) -> None:
        self.remove(rule)


def test_partition_changes_only_the_named_links() -> None:
    one, other, third = hosts = [NetworkHost(f"10.0.0.{number}", ListFirewall()) for number in (1, 2, 3)]
    with warns("hosts="):
        partition = Partition(parties=hosts, name="chain")
    with warns("isolate"):
        partition.isolate(one, [one, other])
    assert third.firewall == []
    partition.cut(one, other, loss=0.5)
    with warns("heal"):
        partition.heal(one, other, loss=0.5)
    assert one.firewall == [Rule(source=other.address, destination=one.address)]
    assert other.firewall == [Rule(source=one.address, destination=other.address)]


def test_place_describes_a_named_namespace() -> None:
    with warns("Network.add"):
        place = namespaces.Namespace("blue", "10.0.0.1")
    with warns("command"):
        assert place.name == "blue"
    with warns("network_host"):
        assert place.party == NetworkHost("10.0.0.1", Firewall(command=(*place.command, "iptables")))
    assert place.command == ("ip", "netns", "exec", "blue")


def test_metrics_and_front_of_a_server() -> None:
    def read(endpoint: str):
        with Client(endpoint) as client:
            client.get("key")
        return scrape(endpoint)

    async def scenario():
        async with embed.member() as server:
            with warns("api"):
                assert server.front is server.api
            return await asyncio.to_thread(read, server.client_urls[0].removeprefix("http://"))

    page = asyncio.run(scenario())
    assert page.value("etcd_debugging_mvcc_range_total") == page.value("etcd_mvcc_range_total") > 0
    assert page.values["etcd_debugging_store_reads_total", (("action", "getRecursive"),)] == 0
    assert page.values["etcd_debugging_store_writes_total", (("action", "compareAndSwap"),)] == 0
    old = [name for name, text in page.helps.items() if text.startswith("Deprecated: ")]
    assert len(old) == 3
    assert [name for name in old if name not in UPGRADING.read_text()] == []


@pytest.fixture
def etcdpyctl(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], tmp_path: Path):
    """Runs `etcdpyctl` in this process, beside the files of a release."""
    stored_data.unpack(RELEASES[0] / "files.tar.xz", tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    return lambda line: (ctl.main(line.split()), *capfd.readouterr())


@pytest.mark.parametrize("line", ["snapshot status snapshot.db -w json", "-w json snap st snapshot.db"])
def test_snapshot_status(etcdpyctl, capfd: pytest.CaptureFixture[str], line: str) -> None:
    code, output, messages = etcdpyctl(line)
    assert (code, messages) == (0, "Deprecated: Use `etcdpyutl snapshot status` instead.\n\n")
    assert json.loads(output)["revision"] == 20
    assert etcdpyutl(["snapshot", "status", "snapshot.db", "-w", "json"]) == 0
    assert capfd.readouterr().out == output


def test_snapshot_restore_and_defrag(etcdpyctl, tmp_path: Path) -> None:
    flags = "--name one --initial-cluster one=http://localhost:2380 --bump-revision 5 --mark-compacted"
    code, _, messages = etcdpyctl(f"--endpoints=127.0.0.1:1 snapshot restore snapshot.db {flags}")
    assert code == 0
    assert messages.startswith("Deprecated: Use `etcdpyutl snapshot restore` instead.\n")
    database = tmp_path / "one.etcd" / stored_data.DATABASE
    assert etcdpyctl(f"snapshot status {database}")[1].split(", ")[1] == "25"
    before = database.stat().st_ino
    code, _, messages = etcdpyctl("defrag --data-dir one.etcd")
    assert code == 0
    assert messages.startswith("Deprecated: Use `etcdpyutl defrag` instead.\n")
    assert database.stat().st_ino != before


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("snapshot status", 128, "requires exactly one argument"),
        ("snapshot status missing", 1, "no such file"),
        ("snapshot restore snapshot.db --data-dir data", 1, "not empty"),
        ("snapshot restore snapshot.db --nonsense", 1, "unknown flag: --nonsense"),
        ("defrag --data-dir missing", 1, "Failed to defragment"),
        ("snapshot s", 128, "snapshot save expects one argument"),
    ],
)
def test_failures_of_old_commands(etcdpyctl, line: str, code: int, message: str) -> None:
    result = etcdpyctl(line)
    assert result[0] == code
    assert message in result[2]


@pytest.mark.parametrize("line", ["snapshot", "defrag --help", *(f"completion {shell}" for shell in SHELLS)])
def test_help_and_completions_omit_old_commands(etcdpyctl, line: str) -> None:
    code, output, _ = etcdpyctl(line)
    assert code == 0
    assert "Usage" in output or "save" in output
    assert [word for word in ("restore", "data-dir", "Deprecated", "snapshot status") if word in output] == []


def test_the_docs_list_every_deprecated_name() -> None:
    names = [old.replace(".__init__", "") for aliases in deprecated.ALIASES.values() for old in aliases]
    assert [name for name in (*names, *WARNS_ON_USE) if f"`{name}`" not in UPGRADING.read_text()] == []
