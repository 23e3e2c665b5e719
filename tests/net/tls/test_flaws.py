"""Chains that OpenSSL accepts and etcd refuses are refused, in a handshake and at the start of a member."""

import codecs
import datetime
from dataclasses import replace

import pytest
from cryptography import x509

from etcdpy import embed
from etcdpy.commands import cli
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.net.tls.contexts import ReloadingContext
from etcdpy.net.tls.host_names import matches_host
from etcdpy.net.tls.identity import COMMON_NAME_OID, name_key
from etcdpy.net.tls.member_files import check_own_chains, find_file_problems
from etcdpy.net.tls.settings import BadTls
from etcdpy.net.tls.setups import client_port_setup, peer_setups
from etcdpy.state.cluster.urls import Url
from tests.net.tls import table, variants
from tests.net.tls.handshakes import presenting
from tests.net.tls.table import ACCEPTED, CERT_SIGN, CRL_SIGN, REFUSED, SIGN, name
from tests.net.tls.verdicts import Recorder, outcome, verifying
from tests.support.inprocess import run

pytestmark = pytest.mark.land

KELVIN = "\u212a"
TEAM = [x509.DNSName("team.test")]


def verdict(case, host=None, **settings):
    """Return the outcome for a caller, or for a server that was dialed as `host`."""
    ours = verifying(case.ca, is_server=host is None, **settings)
    return outcome(ours, presenting(case, is_server=host is not None), host or "127.0.0.1")


def unmarked(issuer=None, **fields):
    return table.ca(issuer, **{"is_ca": None, "usage": SIGN | CERT_SIGN, **fields})


@pytest.mark.release
@pytest.mark.parametrize(
    "make",
    [
        lambda: unmarked(table.ca(), uses=table.BOTH[1:]),
        lambda: unmarked(table.ca(), usage=CERT_SIGN | CRL_SIGN),
        lambda: unmarked(table.ca(subject=name("alice")), subject=name("alice"), usage=CERT_SIGN | CRL_SIGN),
        lambda: unmarked(usage=CERT_SIGN | CRL_SIGN, uses=table.BOTH),
        lambda: unmarked(usage=CERT_SIGN | CRL_SIGN, names=(table.LOOPBACK,)),
        lambda: unmarked(),
        lambda: unmarked(usage=None),
        lambda: unmarked(is_ca=False),
    ],
    ids=["client", "issued", "issued by a namesake", "uses", "names", "signs", "bare", "CA:FALSE"],
)
def test_a_pinned_certificate_signs_nobody(make):
    pinned = make()
    trusted = table.ca().pem + pinned.pem
    assert verdict(table.Case(pinned.pem, pinned.key_pem(), trusted)) == (ACCEPTED, "")
    found, text = verdict(replace(table.case(by=pinned, sent=[], subject=name("root")), ca=trusted))
    assert (found, "lacks CA:TRUE" in text) == (REFUSED, True)


@pytest.mark.parametrize(
    ("fields", "others"),
    [
        ({"usage": CERT_SIGN}, 1),
        ({"usage": SIGN | CERT_SIGN | CRL_SIGN, "hash": "sha1"}, 1),
        ({"usage": None, "more": (table.extension(bytes.fromhex("6086480186f8420101"), b"\3\2\2\4"),)}, 1),
        ({}, 0),
    ],
)
def test_a_root_without_basic_constraints_is_refused(fields, others):
    root = unmarked(**fields)
    found, text = verdict(table.case(by=root, trusted=[root, *[table.ca()] * others]))
    assert (found, "lacks CA:TRUE" in text) == (REFUSED, True)


def test_name_constraints_do_not_bind_the_name_of_a_user():
    case = table.case(by=table.constrained(TEAM, issuer=table.ca()), subject=name("a.b.test"), names=None)
    assert verdict(case) == (ACCEPTED, "")


@pytest.mark.parametrize(
    ("pattern", "host", "matches"),
    [
        ("K.test", "k.TEST.", True),
        (f"{KELVIN}.test", "k.test", False),
        ("k.test", f"{KELVIN}.test", False),
        ("*.test", f"{KELVIN}.test", False),
        ("*.test", "a b.test", False),
        ("*.test", "*.test", True),
        ("k.test", "k.test..", False),
        ("", "", False),
    ],
)
def test_host_names_are_compared_as_ascii(pattern, host, matches):
    assert matches_host(pattern, host) == matches


@pytest.mark.parametrize(
    ("own", "allowed", "expected"),
    [
        ("K.test", "k.test.", ACCEPTED),
        ("k.test.", "k.test", REFUSED),
        (f"{KELVIN}.test", "k.test", REFUSED),
        ("k.test", f"{KELVIN}.test", REFUSED),
    ],
)
def test_allowed_host_names(own, allowed, expected):
    case = table.case(
        names=None, more=(table.extension(17, table.sequence(table.element(0x82, own.encode()))),)
    )
    assert verdict(case, allowed_hosts=[allowed])[0] == expected


@pytest.mark.parametrize(
    ("place", "label"),
    [
        ("leaf", "attribute 0x13 b'a_b'"),
        ("leaf", "issuer with Kelvin sign"),
        ("leaf", "long length"),
        ("root", "key secp256k1"),
        ("root", "key ed448"),
        ("root", "compressed key"),
        ("unused", "extension 14 critical"),
    ],
)
def test_an_encoding_or_key_that_go_lacks_is_refused(place, label):
    fields = dict([*variants.forms(), *variants.encodings(), *variants.extensions()])[label]
    assert verdict(variants.build(label, {place: fields}, 1).case())[0] == REFUSED


@pytest.mark.parametrize("value", [(0x1C, b"\0\0\0a"), (0x03, b"\0a")], ids=["universal string", "bits"])
@pytest.mark.parametrize(("oid", "expected"), [(variants.ORGANIZATION, ACCEPTED), (COMMON_NAME_OID, REFUSED)])
def test_only_a_common_name_needs_a_usual_string_type(value, oid, expected):
    chain = variants.build("attribute", {"leaf": variants.with_attribute(*value, oid)}, 1)
    assert verdict(chain.case())[0] == expected


def test_issuers_that_differ_only_in_bits_have_different_keys():
    one, other = (name_key(((variants.ORGANIZATION, (0x03, bits)),)) for bits in (b"\0\xfe", b"\0\xff"))
    assert one != other


def test_a_path_without_flaws_is_preferred():
    root = table.ca()
    case = table.case(by=root, trusted=[replace(root, is_ca=None), root])
    assert verdict(case) == (ACCEPTED, "")


def files_of(directory, case, *ports):
    """Return the settings that give these ports, "" or "peer_", the files of a case."""
    files = dict(
        zip(("cert_file", "key_file", "trusted_ca_file"), map(str, case.write(directory)), strict=True)
    )
    return {port + setting: path for port in ports for setting, path in files.items()}


def now():
    return datetime.datetime.now(datetime.UTC)


def test_every_flaw_is_refused_on_both_ports_and_towards_members(tmp_path):
    plain = table.case()
    for case in (plain, *table.flawed().values()):
        config = Config(**files_of(tmp_path, replace(plain, ca=case.ca), "", "peer_"))
        for setup in (client_port_setup(config, ()), *peer_setups(config)):
            ours = ReloadingContext(setup, Recorder())
            found, text = outcome(ours, presenting(case, is_server=not setup.is_server))
            assert (found, case.reason in text) == (ACCEPTED if case is plain else REFUSED, True)


@pytest.mark.parametrize("port", ["", "peer_"])
def test_a_flaw_in_its_own_chain_stops_a_member_before_it_writes(tmp_path, capsys, port):
    https = (Url("https://127.0.0.1:0"),)
    for case in table.flawed().values():
        files = files_of(tmp_path, case, port)
        config = replace(Config.for_test(tmp_path / "data"), listen_client_urls=https, auto_tls=True, **files)
        with pytest.raises(BadTls, match=case.reason):
            run(embed.start(config, Logger.silent()))
        assert not config.data_dir.exists()
        flags = [f"--{setting.replace('_', '-')}={path}" for setting, path in files.items()]
        assert cli.run_command(["--check-config", f"--data-dir={config.data_dir}", *flags]) == 1
        assert (
            f"error: etcd and other members would reject certificate file {tmp_path}"
            in capsys.readouterr().err
        )


@pytest.mark.parametrize("label", ["negative serial", "SHA-224"])
def test_a_flaw_of_the_leaf_is_found_without_its_ca(tmp_path, label):
    case = table.flawed()[label]
    with pytest.raises(BadTls, match=case.reason):
        check_own_chains(Config(cert_file=str(case.write(tmp_path)[0])), now())


def test_a_peer_host_that_is_only_the_common_name_stops_a_member(tmp_path):
    files = files_of(tmp_path, table.case(subject=name("m1.test")), "peer_")
    check_own_chains(Config(initial_advertise_peer_urls=(Url("https://127.0.0.1:1"),), **files), now())
    alone = Config(initial_advertise_peer_urls=(Url("https://m1.test:1"),), **files)
    check_own_chains(alone, now())
    for others in ({"initial_cluster": "m1=https://m1.test:1,m2=https://m2.test:1"}, {"join": ("a",)}):
        with pytest.raises(BadTls, match="only as its common name"):
            check_own_chains(replace(alone, **others), now())


def test_no_other_chain_stops_a_member(tmp_path):
    others = [table.case(days=(-9, -2)), replace(table.case(), ca=table.ca().pem)]
    for case in (*table.by_tools().values(), *table.bundles().values(), *others):
        config = Config(**files_of(tmp_path, case, "", "peer_"))
        check_own_chains(config, now())
        check_own_chains(replace(config, trusted_ca_file=""), now())


def test_a_file_as_people_save_it_is_accepted_with_a_warning(tmp_path):
    plain = table.case()
    for case in (replace(plain, ca=plain.ca + plain.key), replace(plain, cert=codecs.BOM_UTF8 + plain.cert)):
        config = Config(**files_of(tmp_path, case, ""))
        check_own_chains(config, now())
        ours = ReloadingContext(client_port_setup(config, ()), Recorder())
        assert outcome(ours, presenting(plain, is_server=False)) == (ACCEPTED, "")
        errors, warnings = find_file_problems(config, now())
        assert (errors, len(warnings)) == ([], 1)
