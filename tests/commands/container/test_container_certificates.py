"""The service that creates the CA and the certificates of the Compose cluster."""

import datetime
import os
import stat

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.x509.oid import ExtendedKeyUsageOID

from etcdpy.commands import container_certificates
from tests.support.pki import Authority

pytestmark = pytest.mark.land


def run(directory, *flags):
    return container_certificates.main([str(directory), "--members=m1,m2", f"--user={os.getuid()}", *flags])


def contents(directory):
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*.*")}


def certificate(path):
    return x509.load_pem_x509_certificate(path.read_bytes())


def extension(path, kind):
    return certificate(path).extensions.get_extension_for_class(kind).value


def hosts(path):
    return [str(name.value) for name in extension(path, x509.SubjectAlternativeName)]


def test_members_get_their_own_keys_and_not_that_of_the_ca(tmp_path):
    assert run(tmp_path, "--hosts=0.0.0.0,,etcd.example.org, 10.0.0.1,[::1]") == 0
    assert sorted(os.listdir(tmp_path / "m2")) == ["ca.pem", "peer.pem", "server.pem"]
    assert b"PRIVATE" not in (tmp_path / "m2/ca.pem").read_bytes()
    assert hosts(tmp_path / "m2/peer.pem") == ["m2"]
    local = ["localhost", "127.0.0.1", "::1"]
    assert hosts(tmp_path / "m2/server.pem") == ["m2", *local, "etcd.example.org", "10.0.0.1"]
    assert ExtendedKeyUsageOID.CLIENT_AUTH not in extension(tmp_path / "m2/server.pem", x509.ExtendedKeyUsage)
    for name in ("ca-key.pem", "m2/server.pem", "m2/peer.pem"):
        assert stat.S_IMODE((tmp_path / name).stat().st_mode) == 0o600


def test_certificates_expire_with_the_ca_and_other_users_are_kept_out(tmp_path):
    tmp_path.chmod(0o755)
    assert run(tmp_path, f"--owner-of={tmp_path}") == 0
    names = ("ca.pem", "m1/peer.pem", "m1/server.pem")
    assert len({certificate(tmp_path / name).not_valid_after_utc for name in names}) == 1
    assert stat.S_IMODE(tmp_path.stat().st_mode) == 0o700


def test_second_run_renews_the_certificates_and_keeps_the_ca(tmp_path):
    run(tmp_path)
    before = contents(tmp_path)
    assert run(tmp_path) == 0
    changed = {name for name, data in contents(tmp_path).items() if data != before[name]}
    assert changed == {"m1/server.pem", "m1/peer.pem", "m2/server.pem", "m2/peer.pem"}
    certificate(tmp_path / "m1/peer.pem").verify_directly_issued_by(certificate(tmp_path / "ca.pem"))


def test_renewal_with_older_settings_keeps_the_hosts_that_clients_use(tmp_path):
    """`docker compose up --no-recreate` and `start` run the service with the settings of its first run."""
    run(tmp_path, "--hosts=etcd.example.org,10.0.0.1")
    before = hosts(tmp_path / "m1/server.pem")
    assert run(tmp_path) == 0
    assert hosts(tmp_path / "m1/server.pem") == before
    (tmp_path / "m1/server.pem").unlink()
    (tmp_path / "m2/server.pem").write_text("damaged")
    assert run(tmp_path) == 0
    assert hosts(tmp_path / "m1/server.pem") == before[:-2]
    assert hosts(tmp_path / "m2/server.pem") == ["m2", *before[1:-2]]


def test_own_ca_is_used_and_its_key_is_not_copied(tmp_path):
    (tmp_path / "secure").mkdir()
    other, own = Authority(tmp_path / "other", "other"), Authority(tmp_path / "own", "own")
    key = own._key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    both = b"".join(one.certificate.public_bytes(serialization.Encoding.PEM) for one in (other, own))
    (tmp_path / "secure/ca-key.pem").write_bytes(key)
    (tmp_path / "secure/ca.pem").write_bytes(both + key)
    assert run(tmp_path / "secure") == 0
    assert (tmp_path / "secure/m1/ca.pem").read_bytes() == both
    issued = certificate(tmp_path / "secure/m1/server.pem")
    issued.verify_directly_issued_by(own.certificate)
    assert issued.not_valid_after_utc <= own.certificate.not_valid_after_utc


@pytest.mark.parametrize(
    ("changes", "complaint"),
    [
        ({"ca-key.pem": None}, "ca-key.pem is missing"),
        ({"ca.pem": None}, "ca.pem is missing"),
        ({"ca.pem": None, "ca-key.pem": None}, "ca.pem is missing"),
        ({"ca.pem": "ca-key.pem"}, "ca.pem is not a PEM certificate"),
        ({"ca-key.pem": "ca.pem"}, "ca-key.pem is not a PEM key"),
        ({"ca-key.pem": "m1/peer.pem"}, "ca-key.pem is not the key of ca.pem"),
    ],
)
def test_unusable_ca_is_not_replaced(changes, complaint, tmp_path, capsys):
    """Each of the `changes` deletes a file, or overwrites it with another."""
    run(tmp_path)
    for name, source in changes.items():
        (tmp_path / name).unlink()
        if source:
            (tmp_path / name).write_bytes((tmp_path / source).read_bytes())
    before = contents(tmp_path)
    assert run(tmp_path) == 1
    assert complaint in capsys.readouterr().err
    assert contents(tmp_path) == before


def test_expired_ca_is_not_replaced(tmp_path, monkeypatch, capsys):
    run(tmp_path)
    before = contents(tmp_path)
    later = certificate(tmp_path / "ca.pem").not_valid_after_utc + datetime.timedelta(days=1)
    monkeypatch.setattr(container_certificates, "_now", lambda: later)
    assert run(tmp_path) == 1
    assert "ca.pem expired on" in capsys.readouterr().err
    assert contents(tmp_path) == before


@pytest.mark.parametrize(
    "flag",
    ["--hosts=https://etcd", "--hosts=etcd:2379", "--hosts=one two", "--hosts=é.org", "--members=../m1"],
)
def test_bad_name_is_refused(flag, tmp_path, capsys):
    assert run(tmp_path, flag) == 1
    assert f"{flag.partition('=')[2]!r} is not a" in capsys.readouterr().err
    assert not os.listdir(tmp_path)
