"""The name in the certificate that a client has presented."""

lazy from asyncio import BaseTransport

lazy from etcdpy.net.tls.identity import common_name


def presented_name(transport: BaseTransport | None) -> str:
    """Return the common name in the verified certificate of a connection, or "" if there is none."""
    connection = None if transport is None else transport.get_extra_info("ssl_object")
    certificate = None if connection is None else connection.getpeercert(binary_form=True)
    if certificate is None:
        return ""
    return common_name(certificate)
