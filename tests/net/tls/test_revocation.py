"""Revocation covers the whole chain on both ports, and a check that cannot run refuses."""

import asyncio
import ssl
from types import SimpleNamespace

import pytest

from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.identity import RevocationLists
from etcdpy.net.tls.openssl import received_chain
from tests.api.peer.tls_port import can_connect, serving
from tests.api.rpc.listening import Peer, client_port, on_both_loops
from tests.net.tls.handshakes import peer_port_tls
from tests.net.tls.revoking import Chain, Port
from tests.support.pki import Authority

pytestmark = pytest.mark.land


@pytest.fixture
def chain(tmp_path):
    return Chain(tmp_path)


@pytest.fixture(params=["client", "peer"])
def kind(request):
    return request.param


@pytest.mark.release
@pytest.mark.parametrize("sent_count", [0, 1, 2])
@pytest.mark.parametrize(("issuer", "revoked"), [("root", "upper"), ("upper", "lower"), ("lower", "leaf")])
def test_each_link_is_checked_whether_it_is_sent_or_trusted(chain, kind, sent_count, issuer, revoked):
    authorities = [chain.lower, chain.upper, chain.root]
    port, client = Port(kind, chain, *authorities[sent_count:]), chain.client(*authorities[:sent_count])
    issuer = getattr(chain, issuer)
    chain.publish(issuer.revoke(issuer.client("other")))
    assert port.refusal(client) == ""
    chain.publish(issuer.revoke(getattr(chain, revoked), der=True))
    assert "has been revoked" in port.refusal(client)
    assert port.refusal(chain.client(leaf=chain.server)) == ""


@pytest.mark.parametrize("is_sent", [True, False])
def test_a_resumed_session_is_checked_like_a_new_one(chain, kind, is_sent):
    intermediates = [chain.lower, chain.upper]
    port = Port(kind, chain, chain.root, *([] if is_sent else intermediates))
    context = chain.client(*(intermediates if is_sent else []))
    context.maximum_version = ssl.TLSVersion.TLSv1_2  # resumes by session ID, without a ticket
    chain.publish(chain.root.revoke(chain.root.client("other")))
    first = port.connect(context)
    second = port.connect(context, first[0].session)
    assert second[1].session_reused
    chain.publish(chain.root.revoke(chain.upper))
    assert "has been revoked" in port.refusal(context, first[0].session)


def test_all_lists_of_a_file_count_each_for_its_issuer(chain, kind):
    port, client = Port(kind, chain, chain.root), chain.client(chain.lower, chain.upper)
    same_serial_as_upper = Authority(chain.directory / "other", "other", chain.lower, serial=2)
    chain.publish(chain.root.revoke(), chain.lower.revoke(same_serial_as_upper))
    assert port.refusal(client) == ""
    chain.publish(chain.root.revoke(), chain.lower.revoke(chain.leaf))
    assert "has been revoked" in port.refusal(client)


@pytest.mark.parametrize("form", ["cut", "lost dash", "other label", "UTF-16", "DER"])
def test_a_list_that_cannot_be_read_is_not_skipped(chain, tmp_path, form):
    first, second = chain.root.revoke().read_bytes(), chain.lower.revoke(chain.leaf).read_bytes()
    unread = {
        "cut": second[:14],
        "lost dash": second[1:],
        "other label": second.replace(b"X509 CRL", b"CRL"),
        "UTF-16": second.decode().encode("utf-16"),
        "DER": chain.lower.revoke(chain.leaf, der=True).read_bytes(),
    }
    path = tmp_path / "lists.pem"
    path.write_bytes(b"------ Lists ------\n" + chain.leaf.cert.read_bytes() + first + second)
    RevocationLists(path)
    path.write_bytes(first + unread[form])
    with pytest.raises(BadCertificate, match="not a revocation list"):
        RevocationLists(path)


def test_trusted_authorities_are_not_revoked_by_an_equal_serial_number(chain, kind):
    port = Port(kind, chain, chain.root, chain.upper, chain.lower)
    others = [Authority(chain.directory / "other", "other", chain.root, serial) for serial in (1, 3)]
    chain.publish(chain.root.revoke(*others))
    assert port.refusal(chain.client()) == ""


def test_the_successor_of_a_revoked_authority_may_have_its_name(chain, kind):
    successor = Authority(chain.directory / "successor", "lower", chain.upper)
    port = Port(kind, chain, chain.root, chain.upper, chain.lower, successor)
    chain.publish(chain.upper.revoke(chain.lower))
    assert port.refusal(chain.client(leaf=successor.client())) == ""
    assert "has been revoked" in port.refusal(chain.client())
    assert "has been revoked" in port.refusal(chain.client(successor))


def test_clients_are_refused_while_the_list_cannot_be_read(chain, kind):
    port, client = Port(kind, chain, chain.lower), chain.client()
    chain.crl.write_bytes(chain.crl.read_bytes() + chain.lower.revoke(chain.leaf).read_bytes()[:-40])
    for _ in range(2):
        assert "is not a revocation list" in port.refusal(client)
    chain.crl.unlink()
    assert "cannot read the revocation list" in port.refusal(client)
    chain.publish(chain.root.revoke())
    assert port.refusal(client) == ""


def test_a_new_list_counts_while_other_files_cannot_be_reloaded(chain, kind):
    port, client = Port(kind, chain, chain.lower), chain.client()
    chain.server.key.write_text("half replaced")
    chain.publish(chain.lower.revoke(chain.leaf))
    assert "has been revoked" in port.refusal(client)


def test_an_empty_chain_is_refused():
    with pytest.raises(BadCertificate, match="Python does not provide its chain"):
        received_chain(SimpleNamespace(get_unverified_chain=list))


@on_both_loops
async def test_listening_ports_refuse_a_client_below_a_revoked_authority(tmp_path):
    chain = Chain(tmp_path)
    client = chain.client(chain.lower, chain.upper)
    files = {"cert_file": chain.server.cert, "key_file": chain.server.key, "trusted_ca_file": chain.root.ca}
    settings = {name: str(path) for name, path in files.items()} | {"client_crl_file": str(chain.crl)}
    async with (
        client_port(tmp_path, "https://127.0.0.1:0", **settings) as listeners,
        serving(peer_port_tls(chain.server, chain.root.ca, chain.crl)) as peer_port,
    ):

        async def status():
            return (await (await Peer.connect(listeners.urls[0], client)).http_request())[0]

        assert await status() == 200
        assert await can_connect(peer_port, client)
        chain.publish(chain.root.revoke(chain.upper))
        assert not await can_connect(peer_port, client)
        with pytest.raises((OSError, asyncio.IncompleteReadError)):
            await status()
