"""Every place that reads a certificate's common name finds the same one as Go."""

import contextlib
import ssl
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcdpy.commands.commandline.parser import parse_flags
from etcdpy.commands.proxy import grpc_proxy
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.files import read_certificates
from etcdpy.net.tls.identity import alternative_names, common_name
from etcdpy.operations.invocation.errors import CommandError
from tests.api.rpc.listening import Peer, client_port, on_both_loops, port_member
from tests.net.tls.handshakes import client_port_tls, handshake, peer_port_tls
from tests.support.pki import Authority

pytestmark = pytest.mark.land

UTF8, PRINTABLE, T61, IA5, BMP = 0x0C, 0x13, 0x14, 0x16, 0x1E
ROOT, ALICE, EMPTY = (UTF8, b"root"), (UTF8, b"alice"), (UTF8, b"")
SUBJECTS = {
    "two": ([[ROOT], [ALICE]], "alice"),
    "one group": ([[ROOT, ALICE]], "alice"),
    "unsorted group": ([[ALICE, ROOT]], "root"),
    "repeated": ([[ALICE, ALICE]], "alice"),
    "empty last": ([[ROOT], [EMPTY]], ""),
    "empty first": ([[EMPTY], [ALICE]], "alice"),
    "long": ([[ROOT], [(UTF8, b"a" * 200)]], "a" * 200),
    "zero byte": ([[(UTF8, b"root\0x")]], "root\0x"),
    "printable": ([[ROOT], [(PRINTABLE, b"*.a&b")]], "*.a&b"),
    "ia5": ([[ROOT], [(IA5, b"a@b")]], "a@b"),
    "t61": ([[ROOT], [(T61, b"Fr\xf8ya")]], "Frøya"),
    "bmp": ([[ROOT], [(BMP, "Frøya\0".encode("utf-16-be"))]], "Frøya"),
}
each_subject = pytest.mark.parametrize(("subject", "name"), SUBJECTS.values(), ids=SUBJECTS)


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("pki"))


@pytest.fixture(scope="module")
def server(authority):
    return authority.member()


@each_subject
def test_the_user_is_the_last_common_name(authority, server, subject, name):
    tls = client_port_tls(server, authority.ca)
    _, connection = handshake(authority.trust(authority.with_subject(*subject)), tls.context)
    assert tls.client_name(connection) == name


@pytest.mark.release
@each_subject
@pytest.mark.parametrize("allowed", ["root", "alice"])
def test_members_compare_the_last_common_name_in_both_directions(authority, server, subject, name, allowed):
    ours = peer_port_tls(server, authority.ca, peer_cert_allowed_cn=(allowed,))
    other = peer_port_tls(authority.with_subject(*subject), authority.ca)
    for dialer, listener in ((other, ours), (ours, other)):
        refused = pytest.raises(ssl.SSLError, match="authentication failed")
        with contextlib.nullcontext() if name == allowed else refused:
            handshake(dialer.client_context, listener.server_context)


@on_both_loops
@pytest.mark.parametrize(("subject", "is_refused"), [("empty last", False), ("empty first", True)])
async def test_the_gateway_looks_at_the_last_common_name(tmp_path, authority, server, subject, is_refused):
    member = port_member()
    member.state.auth = SimpleNamespace(is_enabled=True, on_withdrawal=[])
    files = {"cert_file": str(server.cert), "key_file": str(server.key), "trusted_ca_file": str(authority.ca)}
    async with client_port(
        tmp_path, "https://127.0.0.1:0", member=member, client_cert_auth=True, **files
    ) as port:
        peer = await Peer.connect(
            port.urls[0], authority.trust(authority.with_subject(*SUBJECTS[subject][0]))
        )
        status, _ = await peer.http_request(b"GET /v3/missing HTTP/1.1\r\nHost: x\r\n\r\n")
        assert status == (400 if is_refused else 404)


def test_the_proxy_finds_the_name_in_a_file_with_text_and_a_chain(authority):
    identity = authority.with_subject([EMPTY], [ROOT])
    identity.cert.write_text(f"Bag Attributes\n{identity.cert.read_text()}{authority.ca.read_text()}")
    _, options = parse_flags(grpc_proxy.FLAGS, [f"--cert={identity.cert}", f"--key={identity.key}"])
    with pytest.raises(CommandError, match=r"non empty Common Name \(root\)"):
        grpc_proxy.read_settings(options, grpc_proxy.read_port(options), ("127.0.0.1:1",))


@given(st.data())
def test_a_damaged_certificate_is_read_or_refused(server, data):
    certificate = bytearray(read_certificates(server.cert)[0].data)
    certificate[data.draw(st.integers(0, len(certificate) - 1))] = data.draw(st.integers(0, 255))
    with contextlib.suppress(BadCertificate):
        assert isinstance(common_name(bytes(certificate)), str)
        assert len(alternative_names(bytes(certificate))) == 2
    with pytest.raises(BadCertificate, match="malformed certificate"):
        common_name(read_certificates(server.cert)[0].data[: data.draw(st.integers(0, len(certificate) - 1))])
