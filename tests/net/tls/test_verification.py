"""Both ports and outgoing connections accept the certificates that etcd accepts, and say why they refuse."""

import ssl
from dataclasses import replace

import pytest
from cryptography import x509
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.chains import direct_chain
from etcdpy.net.tls.contexts import ReloadingContext
from etcdpy.net.tls.files import read_authorities, read_certificates
from etcdpy.net.tls.openssl import received_chain
from etcdpy.net.tls.settings import Setup
from etcdpy.net.tls.verifier import Verifier, now
from tests.net.tls import table
from tests.net.tls.handshakes import handshake, presenting
from tests.net.tls.table import ACCEPTED, REFUSED
from tests.net.tls.verdicts import PLAIN, outcome, verifying
from tests.support.tiers import examples, sized

pytestmark = pytest.mark.land

VERSIONS = [ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_2]


@pytest.mark.release
@pytest.mark.parametrize("is_server", [True, False], ids=["incoming", "outgoing"])
def test_the_verdicts_are_those_of_etcd(is_server):
    wrong = {}
    # test_beside_etcd.py tries all cases on the ports.
    cases = list(table.cases().items())[:: sized(3, 1) if is_server else 1]
    for number, (name, case) in enumerate(cases):
        ours = verifying(case.ca, is_server=is_server)
        other = presenting(case, is_server=not is_server)
        for version in (VERSIONS * 2)[(number + is_server) % 2 :][: sized(1, 2)]:
            other.maximum_version = version
            verdict, text = outcome(ours, other)
            if verdict != case.verdict or case.reason not in text:
                wrong[name, version.name] = (verdict, text)
    assert not wrong


@pytest.mark.release
def test_each_accepted_certificate_can_be_our_own():
    trusting = presenting(table.cases()[PLAIN], is_server=False)
    for case in list(table.cases().values())[:: sized(4, 1)]:
        if case.verdict == ACCEPTED:
            ours = ReloadingContext(Setup(is_server=True, cert=case.cert, key=case.key, verifies=False))
            client, _ = handshake(trusting, ours)
            assert client.getpeercert(binary_form=True) == read_certificates(case.cert)[0].data


def test_an_unusual_certificate_that_was_accepted_signs_nothing():
    root = table.ca()
    unusual = table.Cert(root.subject, root, has_key_ids=False, usage=None)
    ours = verifying(root.pem, is_server=True)
    own = presenting(table.Case(unusual.pem, unusual.key_pem(), b""), is_server=False)
    assert outcome(ours, own) == (ACCEPTED, "")
    for sent in ([], [unusual]):
        below = presenting(table.case(by=unusual, sent=sent), is_server=False)
        assert outcome(ours, below)[0] == REFUSED


@pytest.mark.parametrize("is_server", [True, False], ids=["incoming", "outgoing"])
def test_a_certificate_for_the_other_side_is_refused(is_server):
    case = table.case(uses=table.BOTH[:1] if is_server else table.BOTH[1:], usage=None)
    verdict, text = outcome(
        verifying(case.ca, is_server=is_server), presenting(case, is_server=not is_server)
    )
    assert verdict == REFUSED
    assert text.endswith("clientAuth" if is_server else "serverAuth")


@pytest.mark.parametrize(
    ("names", "host", "verdict"),
    [
        (["*.etcd"], "a.etcd", ACCEPTED),
        (["a.etcd.test"], "A.etcd.test.", ACCEPTED),
        (["a.etcd.test."], "A.etcd.test.", ACCEPTED),
        (["a.etcd.test."], "a.etcd.test", REFUSED),
        (["*.etcd"], "a.b.etcd", REFUSED),
        (["*"], "etcd", REFUSED),
        (["b.etcd"], "member", REFUSED),
        (["b.etcd"], "127.0.0.1", REFUSED),
        ([], "member", REFUSED),
        ([], "other", REFUSED),
    ],
)
def test_a_server_needs_the_name_that_was_dialed(names, host, verdict):
    case = table.case(names=tuple(map(table.x509.DNSName, names)) or None)
    assert outcome(verifying(case.ca, is_server=False), presenting(case, is_server=True), host)[0] == verdict


def test_an_address_of_ipv4_may_be_written_as_one_of_ipv6():
    case = table.case(names=(table.x509.IPAddress(table.ipaddress.ip_address("::ffff:127.0.0.1")),))
    assert outcome(verifying(case.ca, is_server=False), presenting(case, is_server=True)) == (ACCEPTED, "")


@pytest.mark.parametrize("name", [PLAIN, "cfssl: any usage"])
def test_a_session_is_not_resumed_after_its_certificate_has_expired(name, monkeypatch):
    case = table.cases()[name]
    ours, client = verifying(case.ca, is_server=True), presenting(case, is_server=False)
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    first = handshake(client, ours)
    second = handshake(client, ours, first[0].session)
    assert second[1].session_reused
    monkeypatch.setattr(
        "etcdpy.net.tls.verifier.now", lambda: read_certificates(case.cert)[0].not_after.replace(2104)
    )
    with pytest.raises(ssl.SSLError, match="tls: "):
        handshake(client, ours, first[0].session)


def test_without_the_callback_nothing_more_is_accepted(monkeypatch):
    monkeypatch.setattr("etcdpy.net.tls.contexts._on_message", lambda *arguments: None)
    for name in (PLAIN, "negative serial", "wildcard over an excluded name", "unknown CA"):
        case = table.cases()[name]
        assert (
            outcome(verifying(case.ca, is_server=True), presenting(case, is_server=False))[0] == case.verdict
        )
    strict = verifying(table.cases()[PLAIN].ca, is_server=True, allowed_common_names=["other"])
    assert outcome(strict, presenting(table.cases()[PLAIN], is_server=False))[0] == REFUSED


def test_the_key_of_the_server_still_decrypts_after_the_chain_has_arrived():
    own, case = table.cases()["kubeadm"], table.cases()[PLAIN]
    suites = ["TLS_RSA_WITH_AES_128_GCM_SHA256"]
    setup = Setup(
        is_server=True, cert=own.cert, key=own.key, ca=case.ca, cipher_suites=suites, max_version="TLS1.2"
    )
    client = presenting(case, is_server=False)
    client.set_ciphers("AES128-GCM-SHA256")
    assert handshake(client, ReloadingContext(setup))[1].cipher()[0] == "AES128-GCM-SHA256"


def test_the_other_side_is_not_asked_to_compress_its_certificates(monkeypatch):
    monkeypatch.setattr("ssl.OPENSSL_VERSION_INFO", (3, 2, 0, 0, 0))
    case = table.cases()[PLAIN]
    _, server = handshake(presenting(case, is_server=False), verifying(case.ca, is_server=True))
    assert server.context.options & 1 << 33  # SSL_OP_NO_RX_CERTIFICATE_COMPRESSION


@pytest.mark.parametrize("is_server", [True, False], ids=["incoming", "outgoing"])
def test_an_unexpected_error_of_the_verification_is_a_refusal(monkeypatch, is_server):
    monkeypatch.setattr(Verifier, "verify", lambda *arguments: 1 / 0)
    case = table.cases()[PLAIN]
    verdict, text = outcome(
        verifying(case.ca, is_server=is_server), presenting(case, is_server=not is_server)
    )
    assert (verdict, "ZeroDivisionError" in text) == (REFUSED, True)


def test_without_access_to_the_chain_a_caller_is_refused(monkeypatch):
    monkeypatch.setattr("etcdpy.net.tls.contexts._on_message", lambda *arguments: None)
    monkeypatch.setattr("ssl.SSLObject.get_unverified_chain", lambda _: [])
    case = table.cases()[PLAIN]
    verdict, text = outcome(verifying(case.ca, is_server=True), presenting(case, is_server=False))
    assert (verdict, "does not provide its chain" in text) == (REFUSED, True)


def test_a_member_sends_the_intermediate_authorities_of_its_ca_file():
    root = table.ca()
    contexts = []
    for is_server in (False, True):
        upper = table.ca(root)
        issuing = table.ca(upper)
        case = table.case(
            by=issuing, sent=[], trusted=[replace(issuing, days=(-9, -2)), issuing, upper, root]
        )
        contexts.append(
            ReloadingContext(Setup(is_server=is_server, cert=case.cert, key=case.key, ca=case.ca))
        )
    assert handshake(*contexts, host="127.0.0.1")[1].getpeercert()


def test_a_server_sends_the_copy_of_its_root_that_lasts_longest():
    root = table.ca(days=(-1, 9))
    case = table.case(by=root, trusted=[replace(root, days=(-9, -2)), replace(root, days=(-1, 2)), root])
    setups = [Setup(is_server=one, cert=case.cert, key=case.key, ca=case.ca) for one in (False, True)]
    client = handshake(*map(ReloadingContext, setups), host="127.0.0.1")[0]
    assert received_chain(client)[1:] == (read_authorities(case.ca)[-1].data,)


def test_the_chain_of_a_server_does_not_end_at_a_root_that_is_cross_signed():
    root, older = table.ca(), table.ca()
    case = table.case(by=root, trusted=[replace(root, issuer=older), root, older])
    own = read_certificates(case.cert)[0]
    assert direct_chain(own, read_authorities(case.ca), now()) == (own,)  # which leaves the rest to OpenSSL


@pytest.mark.parametrize(
    ("tag", "use", "verdict"),
    [(0x30, "02", ACCEPTED), (0x30, "01", REFUSED), (0xA0, "01", ACCEPTED), (0xA0, "04", ACCEPTED)],
    ids=["for clients", "only for servers", "not for servers", "not for e-mail"],
)
def test_a_ca_is_trusted_only_for_the_uses_that_its_marks_allow(tag, use, verdict):
    case = table.cases()[PLAIN]
    marks = table.sequence(table.element(tag, bytes.fromhex("06082b060105050703" + use)))
    marked = table.encode_pem("TRUSTED CERTIFICATE", read_certificates(case.ca)[0].data + marks)
    ours = verifying(marked + table.ca().pem, is_server=True)
    assert outcome(ours, presenting(case, is_server=False))[0] == verdict


def test_records_pass_no_callback():
    for name in (PLAIN, "cfssl: any usage"):
        case = table.cases()[name]
        _, server = handshake(presenting(case, is_server=False), verifying(case.ca, is_server=True))
        assert server.context._msg_callback is None


def test_a_web_of_authorities_takes_a_bounded_number_of_checks(monkeypatch):
    shared, checks = table.ca(), []
    sent = [replace(shared, key=table.key("p256")) for _ in range(15)]
    case = table.case(by=shared, sent=sent, trusted=[table.ca()])
    monkeypatch.setattr("etcdpy.net.tls.chains.check_signature", lambda *pair: checks.append(pair))
    verifier = Verifier(Setup(is_server=True), read_authorities(case.ca), None)
    with pytest.raises(BadCertificate):
        verifier.verify(tuple(one.data for one in read_certificates(case.cert)))
    assert len(checks) == 32


@settings(max_examples=examples(200))
@given(st.data())
def test_a_changed_chain_is_refused(data):
    case = table.cases()["host outside name constraints"], table.cases()["cert-manager: issuing CA"]
    case = data.draw(st.sampled_from(case))
    chain = [bytearray(one.data) for one in read_certificates(case.cert)]
    changed = data.draw(st.sampled_from(chain))
    changed[data.draw(st.integers(0, len(changed) - 1))] ^= data.draw(st.integers(1, 255))
    verifier = Verifier(Setup(is_server=True), read_authorities(case.ca), None)
    with pytest.raises(BadCertificate):
        verifier.verify(tuple(map(bytes, chain)))


@pytest.mark.parametrize(
    ("uri", "verdict"),
    [
        *[(uri, ACCEPTED) for uri in ("spiffe://a.test/b%20c", "urn:a:%", "https://u@[::1]:1/?%", "etcd")],
        *[(uri, REFUSED) for uri in (":a", "a://b c/", "a://b..c", "a://b.", "a://b:c", "a:/%zz", "a:\t")],
    ],
)
def test_a_malformed_uri_is_refused(uri, verdict):
    """OpenSSL refuses this usage, so only our own rules decide."""
    names = (x509.UniformResourceIdentifier(uri), table.LOOPBACK)
    case = table.case(uses=(table.Use.ANY_EXTENDED_KEY_USAGE,), names=names)
    assert outcome(verifying(case.ca, is_server=True), presenting(case, is_server=False))[0] == verdict
