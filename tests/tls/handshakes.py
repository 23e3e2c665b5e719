"""TLS handshakes in memory with the contexts of the client port and the peer port."""

import contextlib
import ssl

from etcdpy.config.settings import Config
from etcdpy.peer.tls import PeerTls
from etcdpy.rpc.port.tls import ServerTls
from tests.rpc.listening import LogRecorder


def client_port_tls(server, ca, crl=""):
    files = {"cert_file": server.cert, "key_file": server.key, "trusted_ca_file": ca, "client_crl_file": crl}
    return ServerTls(Config(**{name: str(path) for name, path in files.items()}), LogRecorder())


def peer_port_tls(server, ca, crl="", **settings):
    files = {"cert_file": server.cert, "key_file": server.key, "trusted_ca_file": ca, "crl_file": crl}
    settings |= {f"peer_{name}": str(path) for name, path in files.items()}
    return PeerTls(Config(**settings), LogRecorder())


def handshake(client_context, server_context, session=None):
    """Return the client's and the server's side of a new connection. Raises `ssl.SSLError`."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context.wrap_bio(down, up, server_hostname="localhost", session=session)
    server = server_context.wrap_bio(up, down, server_side=True)
    for side in (client, server, client, server):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    return client, server
