"""A server with TLS, and the authority that signs its certificates."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcdpy.client import Tls
from tests.support.pki import Authority
from tests.support.server import Server

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind


@dataclass
class TlsServer:
    """A server with TLS, and the authority that signs all certificates."""

    server: Server
    authority: Authority

    @property
    def endpoint(self) -> str:
        return f"https://{self.server.endpoint}"

    def tls(self, name: str = "", **more: object) -> Tls:
        """Return client settings, with a certificate for the common name `name` if it is given."""
        if not name:
            return Tls(ca=self.authority.ca, **more)  # type: ignore[arg-type]
        certificate = self.authority.client(name)
        return Tls(ca=self.authority.ca, cert=certificate.cert, key=certificate.key, **more)  # type: ignore[arg-type]


def make_tls_server(kind: Kind, directory: Path, *more: str) -> TlsServer:
    authority = Authority(directory / "pki")
    certificate = authority.server(hosts=("localhost", "127.0.0.1", "etcd.example"))
    server = Server(kind, directory)
    server.use_tls(
        *certificate.server_flags,
        *(flag.format(ca=authority.ca) for flag in more),
    )
    return TlsServer(server, authority)
