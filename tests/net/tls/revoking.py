"""A chain of certificates that can be revoked, and the TLS of a port that checks it."""

import ssl

from tests.net.tls.handshakes import client_port_tls, handshake, peer_port_tls
from tests.support.pki import Authority


class Chain:
    """A client below two intermediate authorities."""

    def __init__(self, directory):
        self.directory = directory
        self.root = Authority(directory / "root", "root", serial=1)
        self.upper = Authority(directory / "upper", "upper", self.root, serial=2)
        self.lower = Authority(directory / "lower", "lower", self.upper, serial=3)
        self.server = self.root.member()
        self.leaf = self.lower.client()
        self.crl = directory / "lists"
        self.publish(self.root.revoke())

    def publish(self, *lists):
        """Replace the file of revocation lists."""
        self.join("new", *lists).replace(self.crl)

    def join(self, name, *paths):
        path = self.directory / name
        path.write_bytes(b"".join(one.read_bytes() for one in paths))
        return path

    def client(self, *sent, leaf=None):
        """Return the context of a client that sends these authorities."""
        leaf = leaf or self.leaf
        context = self.root.trust()
        context.load_cert_chain(self.join("sent", leaf.cert, *(one.ca for one in sent)), leaf.key)
        return context


class Port:
    """The TLS of one of the two ports."""

    def __init__(self, kind, chain, *trusted):
        create = client_port_tls if kind == "client" else peer_port_tls
        self._kind = kind
        self._tls = create(chain.server, chain.join("trusted", *(one.ca for one in trusted)), chain.crl)

    def connect(self, context, session=None):
        """Return both sides of an accepted connection."""
        ours = self._tls.server_context if self._kind == "peer" else self._tls.context
        return handshake(context, ours, session)

    def refusal(self, context, session=None):
        """Return why the client is refused, an empty string if it is accepted."""
        try:
            self.connect(context, session)
        except ssl.SSLError as error:
            return str(error)
        return ""
