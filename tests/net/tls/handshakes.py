"""TLS handshakes in memory with the contexts of the client port and the peer port."""

import contextlib
import ssl

from etcdpy.api.peer.tls import PeerTls
from etcdpy.api.rpc.port.tls import ServerTls
from etcdpy.config.settings import Config
from etcdpy.net.tls.files import read_key_pair
from etcdpy.net.tls.openssl import load_key_pair
from tests.api.rpc.listening import LogRecorder


def client_port_tls(server, ca, crl=""):
    files = {"cert_file": server.cert, "key_file": server.key, "trusted_ca_file": ca, "client_crl_file": crl}
    return ServerTls(Config(**{name: str(path) for name, path in files.items()}), LogRecorder())


def peer_port_tls(server, ca, crl="", **settings):
    files = {"cert_file": server.cert, "key_file": server.key, "trusted_ca_file": ca, "crl_file": crl}
    settings |= {f"peer_{name}": str(path) for name, path in files.items()}
    return PeerTls(Config(**settings), LogRecorder())


def presenting(case, *, is_server):
    """Return a context that presents any certificate of the table, and verifies nothing."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_ciphers("@SECLEVEL=0:ECDHE+AESGCM")
    load_key_pair(context, read_key_pair(case.cert, case.key))
    return context


def handshake(client_context, server_context, session=None, host="localhost"):
    """Return the client's and the server's side of a new connection. Raises `ssl.SSLError`."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context.wrap_bio(down, up, server_hostname=host, session=session)
    server = server_context.wrap_bio(up, down, server_side=True)
    for side in (client, server, client, server):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    server.do_handshake()
    client.do_handshake()
    return client, server
