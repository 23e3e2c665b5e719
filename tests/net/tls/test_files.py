"""Certificate and key files are read as people save them, or refused with their name, cause and remedy."""

import base64
import datetime
import errno
import re
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, pkcs12
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.config.settings import Config
from etcdpy.net.tls.files import certificates_pem, encode_pem, read_authorities, read_key_pair
from etcdpy.net.tls.member_files import find_file_problems
from etcdpy.net.tls.settings import BadTls
from tests.net.tls import table
from tests.support.pki import Authority

BOM = b"\xef\xbb\xbf"
PARAMETERS = b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
# Each form, and a word of its warning.
READABLE = {
    "CRLF": (lambda pem: pem.replace(b"\n", b"\r\n"), ""),
    "blank lines": (lambda pem: pem.replace(b"\n", b"\n\n"), ""),
    "spaces at line ends": (lambda pem: pem.replace(b"\n", b" \t\n"), ""),
    "no final line break": (bytes.rstrip, ""),
    "text around": (lambda pem: b"Bag Attributes\n    name: Fr\xf8ya\n" + pem + b"# end", ""),
    "one long line": (lambda pem: b"\n".join([(x := pem.splitlines())[0], b"".join(x[1:-1]), x[-1]]), ""),
    "header": (lambda pem: pem.replace(b"-----\n", b"-----\nComment: ours\n\n", 1), ""),
    "parameters first": (lambda pem: PARAMETERS + pem, ""),
    "label of another format": (lambda pem: pem.replace(b" PRIVATE", b" RSA PRIVATE"), ""),
    "BOM": (lambda pem: BOM + pem, "byte order mark"),
}
UNREADABLE = {
    "empty": (lambda pem: b"\n", "is empty"),
    "UTF-16": (lambda pem: pem.decode().encode("utf-16"), "is in UTF-16"),
    "indented": (lambda pem: b"  " + pem.replace(b"\n", b"\n  "), "not alone on its line"),
    "escaped line breaks": (lambda pem: pem.replace(b"\n", b"\\n"), "not alone on its line"),
    "base64": (base64.b64encode, "base64 -d"),
    "DER": (lambda pem: base64.b64decode(b"".join(pem.splitlines()[1:-1])), "-inform'? der"),
    "cut": (lambda pem: pem[:-40], "damaged or incomplete .* in line 1"),
    "lost line": (lambda pem: b"#\n" + pem.replace(pem.splitlines(True)[2], b""), "damaged .* in line 2"),
    "joined": (lambda pem: pem.rstrip() + pem, "on one line"),
    "text": (lambda pem: b"404 page not found", "is not in PEM format"),
}


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("pki"))


@pytest.fixture(scope="module")
def member(authority):
    return authority.member()


@pytest.mark.parametrize(("change", "warning"), READABLE.values(), ids=READABLE)
def test_files_are_read_as_people_save_them(member, change, warning):
    cert, key, warnings = member.cert.read_bytes(), member.key.read_bytes(), []
    pair = read_key_pair(change(cert), change(key), warnings.append)
    assert (certificates_pem(pair.certificates), pair.key_pem) == (cert, key)
    assert [warning in one for one in warnings] == ([True, True] if warning else [])


@pytest.mark.parametrize(("change", "cause"), UNREADABLE.values(), ids=UNREADABLE)
def test_the_message_names_the_file_and_the_cause(member, tmp_path, change, cause):
    bad = tmp_path / "bad"
    bad.write_bytes(change(member.cert.read_bytes()))
    with pytest.raises(BadTls, match=f"^certificate file {re.escape(str(bad))} .*{cause}"):
        read_key_pair(bad, member.key)
    with pytest.raises(BadTls, match=f"^CA file {re.escape(str(bad))} .*{cause}"):
        read_authorities(bad)
    bad.write_bytes(change(member.key.read_bytes()))
    with pytest.raises(BadTls, match=f"^key file {re.escape(str(bad))} .*{cause}"):
        read_key_pair(member.cert, bad)


@pytest.mark.parametrize("kind", ["DER", "base64"])
def test_the_command_that_converts_a_file_quotes_its_path(member, tmp_path, kind):
    bad = tmp_path / "my $(file)"
    bad.write_bytes(UNREADABLE[kind][0](member.cert.read_bytes()))
    with pytest.raises(BadTls, match=re.escape(f" '{bad}' ")):
        read_authorities(bad)


def test_wrong_files_are_named(authority, member, tmp_path):
    key = serialization.load_pem_private_key(member.key.read_bytes(), None)
    secret, plain = serialization.BestAvailableEncryption(b"secret"), serialization.NoEncryption()
    cert = member.cert.read_bytes()
    for files, cause in [
        ((member.key, member.cert), "swapped"),
        ((cert, cert), "swapped"),
        (
            (member.cert, authority.member("other").key),
            f"other.key does not match .* {re.escape(str(member.cert))}",
        ),
        ((authority.ca.read_bytes() + cert, member.key), "position 2; put it first"),
        ((cert, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, secret)), "encrypted"),
        ((cert, key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, secret)), "encrypted"),
        ((cert, key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, plain)), "SSH key"),
        ((pkcs12.serialize_key_and_certificates(b"", key, member.certificate, None, plain), b""), "PKCS#12"),
        ((cert.replace(b"CERTIFICATE", b"CERTIFICATE REQUEST"), member.key), "signing request"),
        ((tmp_path, member.key), "is a directory"),
        (
            ("none.pem", member.key),
            f"none.pem does not exist; check the path, which is relative to {re.escape(Path.cwd().anchor)}",
        ),
        (
            (cert, member.key.read_text()),
            "^the key is PEM text where a path is expected; give the path of a file$",
        ),
    ]:
        with pytest.raises(BadTls, match=cause):
            read_key_pair(*files)


@pytest.mark.parametrize("size", [31, 33], ids=["without leading zero", "padded"])
def test_a_key_is_read_that_only_openssl_and_go_parse(member, size):
    secret = 2**240 + 5
    cert = table.Cert(table.name("old"), key=table.ec.derive_private_key(secret, table.ec.SECP256R1()))
    curve = table.element(0xA0, bytes.fromhex("06082a8648ce3d030107"))
    content = table.sequence(table.integer(1), table.element(0x04, secret.to_bytes(size)), curve)
    key = encode_pem("EC PRIVATE KEY", content)
    assert read_key_pair(cert.pem, key).key_pem == key
    with pytest.raises(BadTls, match="does not match"):
        read_key_pair(member.cert, key)
    with pytest.raises(BadTls, match="cannot be parsed"):
        read_key_pair(cert.pem, encode_pem("EC PRIVATE KEY", content.replace(b"\x2a\x86", b"\x2a\x87")))


def test_errors_of_the_system_keep_their_classes(tmp_path, monkeypatch):
    with pytest.raises(FileNotFoundError):
        read_authorities(tmp_path / "none")

    def deny(*arguments):
        raise PermissionError(errno.EACCES, "Permission denied")

    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", deny)
        with pytest.raises(PermissionError, match="permission denied; let the user"):
            read_authorities(tmp_path / "ca.pem")


def test_flaws_of_a_bundle_are_warnings(authority, member):
    ca, warnings = authority.ca.read_bytes(), []
    bundle = ca[:-40] + b"\n" + member.key.read_bytes() + ca.replace(b"CERTIFICATE", b"TRUSTED CERTIFICATE")
    assert certificates_pem(read_authorities(bundle, warnings.append)) == ca
    for word, warning in zip(["TRUSTED", "line 1, which is skipped", "PRIVATE KEY"], warnings, strict=True):
        assert word in warning


@settings(max_examples=50)
@given(st.data())
def test_a_damaged_file_is_read_or_refused(member, data):
    both = bytearray(member.cert.read_bytes() + member.key.read_bytes())
    both[data.draw(st.integers(0, len(both) - 1))] = data.draw(st.sampled_from(b"A/z0-\n\0"))
    try:
        outcome = str(read_key_pair(bytes(both), bytes(both)).certificates[0])
    except BadTls as error:
        outcome = str(error)
    assert outcome.startswith(('"', "the certificate data ", "the key data "))


def test_all_files_of_a_member_are_checked(authority, member, tmp_path):
    config = Config(
        cert_file=str(member.cert),
        key_file=str(member.key),
        peer_cert_file=str(member.key),
        peer_key_file=str(member.cert),
        trusted_ca_file=str(authority.ca),
        peer_trusted_ca_file=str(tmp_path / "none"),
        client_crl_file=str(member.cert),
    )
    errors, (warning,) = find_file_problems(config, datetime.datetime(2200, 1, 1, tzinfo=datetime.UTC))
    for word, error in zip(["swapped", "does not exist", "not a revocation list"], errors, strict=True):
        assert word in error
    assert f"{member.cert} expired at 20" in warning
