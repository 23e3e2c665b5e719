"""`Firewall` with the installed iptables, in network namespaces: IPv4 and IPv6, nf_tables and legacy."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from etcdpy.testing.firewall import (
    AlreadyExists,
    DoesNotExist,
    Firewall,
    FirewallError,
    FirewallUnavailable,
    Rule,
)
from etcdpy.testing.namespaces import Namespace
from tests.support.networks import needs_namespaces

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.release, needs_namespaces]

CHAIN = "etcdpy-test"
PORT = Rule(destination_port=2380, loss=0.05, comment='it\'s -s "quoted"')
INTERFACE = Rule(
    target="REJECT",
    protocol="tcp",
    comment="-s",
    input_interface="eth0",
    options=("!", "--source", "fd83::1"),
    target_options=("--reject-with", "tcp-reset"),
)
# Claims to be an iptables of 2010, which had neither `--check` nor `--wait`.
OLD_PROGRAM = """#!/bin/sh
case " $* " in
    *" --version "*) echo "iptables v1.4.7" ;;
    *" --check "* | *" --wait "*) echo "unknown option" >&2; exit 2 ;;
    *) exec "${0##*/}" "$@" ;;
esac
"""


@pytest.fixture
def namespace() -> Iterator[Namespace]:
    made = Namespace()
    yield made
    made.close()


@pytest.fixture(
    params=[
        "iptables",
        "ip6tables",
        pytest.param("iptables-legacy", marks=pytest.mark.release),
        "ip6tables-legacy",
        "old",
    ]
)
def firewall(request: pytest.FixtureRequest, namespace: Namespace, tmp_path: Path) -> Firewall:
    program = request.param
    if program == "old":
        for name in ("iptables", "iptables-save", "iptables-restore"):
            (tmp_path / name).write_text(OLD_PROGRAM)
            (tmp_path / name).chmod(0o755)
        program = str(tmp_path / "iptables")
    elif shutil.which(program) is None:
        pytest.skip(f"{program} is not installed")
    made = Firewall(command=(*namespace.command, program))
    if not made.is_available():
        pytest.skip(f"the kernel does not support {program}")
    return made


def targets(firewall: Firewall, chain: str = CHAIN) -> list[str]:
    return [listed.rule.target for listed in firewall.rules(chain)]


def test_chains(firewall: Firewall) -> None:
    firewall.new_chain(CHAIN)
    assert firewall.chains() == ["INPUT", "FORWARD", "OUTPUT", CHAIN]
    with pytest.raises(AlreadyExists):
        firewall.new_chain(CHAIN)
    firewall.append(CHAIN, Rule())
    firewall.append("INPUT", Rule(target=CHAIN))
    firewall.rename_chain(CHAIN, "renamed")
    assert targets(firewall, "INPUT") == ["renamed"]
    with pytest.raises(FirewallError):
        firewall.delete_chain("renamed")
    firewall.clear_chain("renamed")
    firewall.clear_chain("created")
    assert targets(firewall, "renamed") == targets(firewall, "created") == []
    firewall.append("created", Rule())
    for _ in range(2):
        firewall.clear_and_delete_chain("created")
    firewall.flush_all()
    firewall.delete_all_chains()
    assert firewall.chains() == ["INPUT", "FORWARD", "OUTPUT"]
    for call in (firewall.rules, firewall.flush, firewall.delete_chain):
        with pytest.raises(DoesNotExist):
            call(CHAIN)


def test_rules(firewall: Firewall) -> None:
    firewall.new_chain(CHAIN)
    accept, drop, leave = Rule(target="ACCEPT"), Rule(target="DROP"), Rule(target="RETURN")
    assert not firewall.exists(CHAIN, accept)
    for _ in range(2):
        firewall.append_once(CHAIN, accept)
        firewall.insert_once(CHAIN, drop)
    assert targets(firewall) == ["DROP", "ACCEPT"]
    firewall.replace(CHAIN, leave, 1)
    firewall.insert(CHAIN, drop, 3)
    assert targets(firewall) == ["RETURN", "ACCEPT", "DROP"]
    firewall.delete_at(CHAIN, 2)
    firewall.delete(CHAIN, leave)
    with pytest.raises(DoesNotExist):
        firewall.delete(CHAIN, leave)
    firewall.delete_if_exists(CHAIN, leave)
    assert targets(firewall) == ["DROP"]
    assert not firewall.exists("missing", drop)
    with pytest.raises(DoesNotExist):
        firewall.append("missing", drop)
    with pytest.raises(DoesNotExist):
        firewall.append(CHAIN, Rule(target="missing"))


def test_listed_rules_can_be_used_again(firewall: Firewall) -> None:
    is_ipv6 = firewall.command[-1].startswith("ip6")
    interface = INTERFACE if is_ipv6 else Rule(source="10.0.0.0/8", output_interface="eth+", comment="-s")
    firewall.new_chain(CHAIN)
    for rule in (PORT, interface):
        firewall.append(CHAIN, rule)
    listed = firewall.rules(CHAIN)
    assert listed[0].rule.protocol == "tcp"
    assert {"2380", PORT.comment} <= set(listed[0].rule.options)
    assert (listed[1].rule.input_interface, listed[1].rule.output_interface) == (
        interface.input_interface,
        interface.output_interface,
    )
    assert (listed[1].rule.source, listed[1].rule.target_options) == (
        interface.source,
        interface.target_options,
    )
    for rule, one in zip((PORT, interface), listed, strict=True):
        assert firewall.exists(CHAIN, rule)
        firewall.delete(CHAIN, one.rule)
        assert not firewall.exists(CHAIN, rule)


def test_policies_and_counters_are_saved_and_restored(firewall: Firewall) -> None:
    firewall.set_policy("FORWARD", "DROP")
    firewall.new_chain(CHAIN)
    firewall.append(CHAIN, PORT)
    saved = firewall.save().replace("[0:0] -A", "[3:180] -A")
    firewall.set_policy("FORWARD", "ACCEPT")
    firewall.append("INPUT", Rule())
    firewall.restore(saved)
    assert (firewall.policy("FORWARD"), firewall.policy("INPUT")) == ("DROP", "ACCEPT")
    assert targets(firewall, "INPUT") == []
    if firewall.command[-1] != "ip6tables":  # see `restore`
        assert [(one.packets, one.bytes) for one in firewall.rules(CHAIN)] == [(3, 180)]
    with pytest.raises(FirewallError, match="not a built-in chain"):
        firewall.policy(CHAIN)


def test_several_users_can_change_a_table_at_the_same_time(firewall: Firewall) -> None:
    firewall.new_chain(CHAIN)
    rules = [Rule(destination_port=1000 + number // 2) for number in range(8)]
    with ThreadPoolExecutor(len(rules)) as executor:
        for done in [executor.submit(firewall.append_once, CHAIN, rule) for rule in rules]:
            done.result()
    ports = sorted(listed.rule.options[-1] for listed in firewall.rules(CHAIN))
    assert ports == ["1000", "1001", "1002", "1003"]


def test_version_decides_what_the_program_supports(firewall: Firewall, namespace: Namespace) -> None:
    program = firewall.program
    is_old = program.version == (1, 4, 7)
    assert (program.has_wait, program.has_random_fully) == (not is_old,) * 2
    assert program.mode == ("legacy" if is_old or "legacy" in program.command[-1] else "nf_tables")
    if program.has_random_fully:
        nat = Firewall("nat", firewall.command)
        masquerade = Rule(target="MASQUERADE", target_options=("--random-fully",))
        nat.append("POSTROUTING", masquerade)
        assert nat.rules("POSTROUTING")[0].rule == masquerade


def test_error_says_why_the_firewall_is_not_available(namespace: Namespace) -> None:
    user = ("setpriv", "--reuid=65534", "--clear-groups", "--inh-caps=-all")
    for command, message in (
        (("no-iptables",), "no-iptables is not installed"),
        ((*namespace.command, "no-iptables"), "cannot be started: .*no-iptables"),
        ((*namespace.command, *user, "iptables"), "needs root"),
    ):
        missing = Firewall(command=command)
        assert not missing.is_available()
        with pytest.raises(FirewallUnavailable, match=message):
            missing.chains()


@pytest.mark.parametrize(
    "rule",
    [
        Rule(source="--flush"),
        Rule(destination="example.com"),
        Rule(protocol="--flush"),
        Rule(input_interface="!"),
        Rule(target="-j"),
        Rule(comment="two\nlines"),
        Rule(loss=0.0),
    ],
)
def test_names_and_addresses_cannot_be_options(rule: Rule) -> None:
    with pytest.raises(ValueError, match=r"valid|does not appear|share"):
        rule.arguments()
    with pytest.raises(ValueError, match="not a valid name"):
        Firewall().flush("--zero")
    with pytest.raises(ValueError, match="not a valid name"):
        Firewall("--zero").chains()
