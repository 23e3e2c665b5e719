"""Doctor finds expiring certificates that no handshake shows it."""

import datetime
import shutil

import pytest

from etcdpy.config.sources import load
from etcdpy.foundation.metrics import exposition
from etcdpy.operations.doctor.member_certificates import MemberCertificates
from etcdpy.operations.doctor.metrics import parse_metrics
from etcdpy.operations.doctor.observations import Certificate
from tests.operations.doctor.reports import DAY, NOW, member, port, report
from tests.operations.doctor.stage import DAY as ONE_DAY
from tests.support.pki import Authority
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

TLS_PORTS = ("--listen-peer-urls=https://127.0.0.1:2380", "--listen-client-urls=https://127.0.0.1:2379")


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path / "ca", validity=(-ONE_DAY, 400 * ONE_DAY))


def reported(certificates):
    text = 'etcd_server_id{server_id="1"} 1\n' + exposition([certificates.family()])
    return [(flag, one.subject, one.expires_at) for flag, one in parse_metrics(text).certificates]


def flags_of(prefix, identity):
    return f"--{prefix}cert-file={identity.cert}", f"--{prefix}key-file={identity.key}"


def test_each_certificate_in_use_is_reported_with_its_ca(authority):
    own = authority.member('a "b", c')
    flags = [flag for prefix in ("", "client-", "peer-", "peer-client-") for flag in flags_of(prefix, own)]
    flags.append(f"--peer-trusted-ca-file={authority.ca}")
    found = reported(MemberCertificates(load([*flags, *TLS_PORTS], {}, [])))
    assert [flag for flag, _, _ in found] == [
        *("cert-file", "client-cert-file"),
        *("peer-cert-file", "peer-cert-file", "peer-client-cert-file", "peer-client-cert-file"),
        "peer-trusted-ca-file",
    ]
    assert found[0][1:] == ('CN=a "b", c', own.certificate.not_valid_after_utc.timestamp())
    assert reported(MemberCertificates(load(flags, {}, []))) == []


def test_a_renewal_counts_once_the_certificate_and_its_key_match(authority):
    old, new = authority.member("old"), authority.member("new")
    certificates = MemberCertificates(load([*flags_of("peer-", old), *TLS_PORTS], {}, []))
    shutil.copy(new.cert, old.cert)
    assert reported(certificates)[0][1] == "CN=old"
    shutil.copy(new.key, old.key)
    eventually(lambda: reported(certificates)[0][1] == "CN=new")


def test_trusted_cas_are_reported_except_those_left_over_from_a_rotation(authority, tmp_path):
    def pem_of(name, days):
        validity = (-9 * ONE_DAY, days * ONE_DAY)
        return Authority(tmp_path / f"{name}{days}", name, validity=validity).ca.read_text()

    def trusted():
        found = reported(certificates)
        return {subject: expiry > now for flag, subject, expiry in found if flag == "trusted-ca-file"}

    now = datetime.datetime.now(datetime.UTC).timestamp()
    bundle = tmp_path / "clients.pem"
    bundle.write_text(pem_of("clients", 3) + pem_of("clients", -2) + pem_of("retired", -1))
    flags = [*flags_of("", authority.member()), f"--trusted-ca-file={bundle}", *TLS_PORTS]
    certificates = MemberCertificates(load(flags, {}, []))
    assert trusted() == {"CN=clients": True}
    bundle.write_text(pem_of("last", -1))
    eventually(lambda: trusted() == {"CN=last": False})


def test_an_issuer_with_the_same_subject_does_not_hide_a_certificate(authority):
    authority.validity = (-ONE_DAY, ONE_DAY)
    own = authority.member("test CA")
    own.cert.write_text(own.cert.read_text() + authority.ca.read_text())
    found = reported(MemberCertificates(load([*flags_of("", own), *TLS_PORTS], {}, [])))
    assert found == [("cert-file", "CN=test CA", own.certificate.not_valid_after_utc.timestamp())]


def test_the_certificate_of_a_metrics_port_is_reported(authority):
    flags = [*flags_of("", authority.member()), "--listen-metrics-urls=https://127.0.0.1:2381"]
    assert [flag for flag, _, _ in reported(MemberCertificates(load(flags, {}, [])))] == ["cert-file"]


def test_a_reported_certificate_is_named_by_its_flag_unless_a_port_has_shown_it():
    outgoing, (shown,) = Certificate("CN=outgoing", NOW + 3 * DAY), port(5).certificates
    metrics = {"certificates": (("cert-file", shown), ("peer-client-cert-file", outgoing))}
    first, second = report(member(1, metrics=metrics, contact={"port": port(5)})).findings
    assert first.text.endswith("It is used by the client port of m1.")
    assert (second.code, second.member_ids) == ("certificate-expires", (1,))
    assert second.text.endswith("It is used by --peer-client-cert-file of m1.")
