"""The name in the certificate that a client has presented."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio import BaseTransport


def presented_name(transport: BaseTransport | None) -> str:
    """Return the common name in the verified certificate of a connection, or "" if there is none."""
    connection = None if transport is None else transport.get_extra_info("ssl_object")
    certificate = None if connection is None else connection.getpeercert(binary_form=True)
    if certificate is None:
        return ""
    from etcdpy.net.tls.identity import common_name  # lazy: avoids loading `cryptography` without TLS

    return common_name(certificate)
