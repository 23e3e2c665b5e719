"""Only the listed flaws are tolerated, none gives another's identity, and a strict setup refuses them all."""

import codecs
import datetime
from dataclasses import replace

import pytest
from cryptography import x509

from etcdpy.config.settings import Config
from etcdpy.net.tls.contexts import ReloadingContext
from etcdpy.net.tls.host_names import matches_host
from etcdpy.net.tls.member_files import find_file_problems
from etcdpy.net.tls.settings import BadTls
from etcdpy.net.tls.setups import client_port_setup, peer_setups
from tests.net.tls import table, variants
from tests.net.tls.handshakes import presenting
from tests.net.tls.table import ACCEPTED, CERT_SIGN, CRL_SIGN, REFUSED, SIGN, TOLERATED, name
from tests.net.tls.verdicts import Recorder, outcome, verifying

KELVIN = "\u212a"
TEAM = [x509.DNSName("team.test")]


def verdict(case, host=None, **settings):
    """Return the outcome for a caller, or for a server that was dialed as `host`."""
    ours = verifying(case.ca, is_server=host is None, **settings)
    return outcome(ours, presenting(case, is_server=host is not None), host or "127.0.0.1")


def unmarked(issuer=None, **fields):
    return table.ca(issuer, **{"is_ca": None, "usage": SIGN | CERT_SIGN, **fields})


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
def test_a_root_without_basic_constraints_is_tolerated(fields, others):
    root = unmarked(**fields)
    found, text = verdict(table.case(by=root, trusted=[root, *[table.ca()] * others]))
    assert (found, "lacks CA:TRUE" in text) == (TOLERATED, True)


@pytest.mark.parametrize(
    ("permitted", "excluded", "common_name", "host", "expected"),
    [
        (TEAM, None, "m2.team.test", "m2.team.test", TOLERATED),
        (TEAM, None, "*.team.test", "m2.team.test", TOLERATED),
        (TEAM, None, "m2.prod.test", "m2.prod.test", REFUSED),
        (TEAM, None, "*.prod.test", "m2.prod.test", REFUSED),
        (TEAM, None, "m2", "m2", REFUSED),
        (None, TEAM, "M2.TEAM.test", "m2.team.test", REFUSED),
        (None, TEAM, "m2.team.test.", "m2.team.test.", REFUSED),
        (None, [x509.DNSName("m2.prod.test")], "*.prod.test", "m2.prod.test", REFUSED),
        (None, [x509.DNSName("k.prod.test")], f"{KELVIN}.prod.test", "k.prod.test", REFUSED),
    ],
)
def test_name_constraints_bind_a_common_name_that_stands_for_a_host(
    permitted, excluded, common_name, host, expected
):
    issuing = table.constrained(permitted, excluded, table.ca())
    for by in (issuing, table.ca(table.constrained(permitted, excluded))):
        assert verdict(table.case(by=by, subject=name(common_name), names=None), host)[0] == expected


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
    ("own", "allowed", "default", "strict"),
    [
        ("K.test", "k.test.", ACCEPTED, ACCEPTED),
        ("k.test.", "k.test", TOLERATED, REFUSED),
        (f"{KELVIN}.test", "k.test", REFUSED, REFUSED),
        ("k.test", f"{KELVIN}.test", REFUSED, REFUSED),
    ],
)
def test_allowed_host_names(own, allowed, default, strict):
    case = table.case(
        names=None, more=(table.extension(17, table.sequence(table.element(0x82, own.encode()))),)
    )
    found = [verdict(case, allowed_hosts=[allowed], is_strict=one)[0] for one in (False, True)]
    assert found == [default, strict]


@pytest.mark.parametrize(
    ("place", "label"),
    [
        ("leaf", "attribute 0x13 b'a_b'"),
        ("leaf", "attribute 0x1c b'\\x00\\x00\\x00a'"),
        ("leaf", "issuer with Kelvin sign"),
        ("leaf", "long length"),
        ("root", "key secp256k1"),
        ("root", "key ed448"),
        ("root", "compressed key"),
        ("unused", "extension 14 critical"),
    ],
)
def test_a_flaw_that_is_not_listed_is_refused(place, label):
    fields = dict([*variants.forms(), *variants.encodings(), *variants.extensions()])[label]
    assert verdict(variants.build(label, {place: fields}, 1).case())[0] == REFUSED


def test_each_flaw_of_a_chain_has_its_warning():
    case = table.case(by=table.ca(is_ca=None), sent=[table.ca(serial=-1)], hash="sha224", names=None)
    ours = verifying(case.ca, is_server=False)
    outcome(ours, presenting(case, is_server=True), "member")
    words = ("negative", "SHA-224", "CA:TRUE", "common name")
    assert all(word in flaw for word, flaw in zip(words, ours.observer.flaws, strict=True))


def test_a_path_without_flaws_is_preferred():
    root = table.ca()
    case = table.case(by=root, trusted=[replace(root, is_ca=None), root])
    assert verdict(case, is_strict=True) == (ACCEPTED, "")


def strict_config(directory, case):
    cert, key, ca = map(str, case.write(directory))
    files = {"cert_file": cert, "key_file": key, "trusted_ca_file": ca}
    return Config(strict_certificates=True, **files, **{f"peer_{flag}": path for flag, path in files.items()})


def test_the_strict_flag_refuses_every_flaw_on_both_ports_and_towards_members(tmp_path):
    plain = table.case()
    for case in (plain, *table.tolerated().values()):
        config = strict_config(tmp_path, replace(plain, ca=case.ca))
        for setup in (client_port_setup(config, ()), *peer_setups(config)):
            ours = ReloadingContext(setup, Recorder())
            found, text = outcome(ours, presenting(case, is_server=not setup.is_server))
            assert (found, case.reason in text) == (ACCEPTED if case is plain else REFUSED, True)
    assert verdict(table.case(names=None), "member", is_strict=True)[0] == REFUSED


def test_the_strict_flag_refuses_a_file_with_a_flaw(tmp_path):
    plain = table.case()
    for case in (replace(plain, ca=plain.ca + plain.key), replace(plain, cert=codecs.BOM_UTF8 + plain.cert)):
        config = strict_config(tmp_path, case)
        with pytest.raises(BadTls, match="--strict-certificates"):
            ReloadingContext(client_port_setup(config, ()))
        (error,), _ = find_file_problems(config, datetime.datetime.now(datetime.UTC))
        assert "--strict-certificates" in error
