"""The causes of a failed connection or login, each with its explanation and remedy."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final


class FailureCause(StrEnum):
    """Why a client cannot use an endpoint. The value is the name in reports and logs."""

    UNKNOWN_NAME = "unknown-name"
    CLOSED_PORT = "closed-port"
    NO_ROUTE = "no-route"
    NO_RESPONSE = "no-response"
    PEER_PORT = "peer-port"
    NOT_ETCD = "not-etcd"
    SERVER_NEEDS_TLS = "server-needs-tls"
    SERVER_HAS_NO_TLS = "server-has-no-tls"
    UNKNOWN_CA = "unknown-ca"
    WRONG_HOST_NAME = "wrong-host-name"
    SERVER_CERTIFICATE_DATES = "server-certificate-expired"
    TLS_FAILED = "tls-failed"
    CLIENT_CERTIFICATE_MISSING = "client-certificate-missing"
    CLIENT_CERTIFICATE_DATES = "client-certificate-expired"
    CLIENT_CERTIFICATE_REFUSED = "client-certificate-refused"
    BAD_TLS_FILE = "bad-tls-file"
    LOGIN_REQUIRED = "login-required"
    LOGIN_REFUSED = "login-refused"
    WRONG_URL = "wrong-client-url"
    CALL_FAILED = "call-failed"


_EXPLANATIONS: Final = {
    FailureCause.UNKNOWN_NAME: (
        "the host name cannot be resolved",
        "The name of a container or pod exists only while it runs, and only in its own network. Otherwise "
        "correct the name, or add it to DNS.",
    ),
    FailureCause.CLOSED_PORT: (
        "nothing listens at this address",
        "If the member is stopped, start it. If it runs, read its log: with --join, it opens this port only "
        "when it has found its cluster, and it closes the port while it is fenced. Otherwise "
        "compare address and port with its --listen-client-urls.",
    ),
    FailureCause.NO_ROUTE: (
        "the address cannot be reached",
        "Check that the machine runs, and that routes and firewalls let this port through.",
    ),
    FailureCause.NO_RESPONSE: (
        "the server accepts connections but does not respond",
        "Read its log. It is frozen or overloaded, or it has just started and waits for a quorum.",
    ),
    FailureCause.PEER_PORT: (
        "this is the port for other members",
        "Use the port in the member's --advertise-client-urls, usually 2379.",
    ),
    FailureCause.NOT_ETCD: (
        "the server does not speak etcd's gRPC protocol",
        "Use the port in the member's --listen-client-urls. Any proxy in between must support HTTP/2. "
        "Docker closes the connection while the member in the container waits to join or for a quorum.",
    ),
    FailureCause.SERVER_NEEDS_TLS: (
        "the server requires TLS, but the client sends plain text",
        "Begin the endpoint with https://, and name the server's CA with --cacert.",
    ),
    FailureCause.SERVER_HAS_NO_TLS: (
        "the client uses TLS, but the server speaks plain text",
        "Begin the endpoint with http://, or give the member an https URL, --cert-file and --key-file.",
    ),
    FailureCause.UNKNOWN_CA: (
        "the server's certificate is not signed by a trusted CA",
        "Name that CA with --cacert. If it is an intermediate one, the server's --cert-file needs it too.",
    ),
    FailureCause.WRONG_HOST_NAME: (
        "the server's certificate is for another host name",
        "Use one of its names in the endpoint, or issue a certificate that has this name or address.",
    ),
    FailureCause.SERVER_CERTIFICATE_DATES: (
        "the server's certificate or its CA is not valid at this time",
        "Renew the certificate. If its dates are right, correct the clock of this machine.",
    ),
    FailureCause.TLS_FAILED: (
        "the TLS handshake fails",
        "Check the usages and the key type of the server's certificate, its --tls-min-version and its "
        "--cipher-suites.",
    ),
    FailureCause.CLIENT_CERTIFICATE_MISSING: (
        "the server requires a client certificate",
        "Pass --cert and --key, signed by a CA in the member's --trusted-ca-file.",
    ),
    FailureCause.CLIENT_CERTIFICATE_DATES: (
        "the client certificate is not valid at this time",
        "Renew the certificate in --cert. If its dates are right, correct the clocks.",
    ),
    FailureCause.CLIENT_CERTIFICATE_REFUSED: (
        "the server refuses the client certificate",
        "Use one for client authentication that is signed by a CA in the member's --trusted-ca-file and is "
        "not revoked. The member's log has the reason.",
    ),
    FailureCause.BAD_TLS_FILE: (
        "the client's TLS files cannot be used",
        "Pass PEM files to --cacert, --cert and --key. The key has to be that of the certificate.",
    ),
    FailureCause.LOGIN_REQUIRED: ("the cluster requires a login", "Pass --user, or set ETCDCTL_USER."),
    FailureCause.LOGIN_REFUSED: (
        "the cluster refuses the login",
        "Check the name and the password of the user, or get a new token.",
    ),
    FailureCause.WRONG_URL: (
        "the advertised URL does not lead to this member",
        "Set the member's --advertise-client-urls to an address at which other machines reach it.",
    ),
    FailureCause.CALL_FAILED: ("the call fails", "Read the member's log."),
}


@dataclass(frozen=True, slots=True)
class Failure:
    """The cause of a failure, with details such as an error message or a certificate's names or dates."""

    cause: FailureCause
    detail: str = ""

    @property
    def text(self) -> str:
        """The explanation, as a clause to embed in a sentence."""
        return _EXPLANATIONS[self.cause][0] + (f" ({self.detail})" if self.detail else "")

    @property
    def remedy(self) -> str:
        """The remedy, in complete sentences."""
        return _EXPLANATIONS[self.cause][1]


class ConnectionFailed(OSError):
    """A connection attempt failed for a known cause."""

    def __init__(self, cause: FailureCause, detail: str = "") -> None:
        self.failure = Failure(cause, detail)
        super().__init__(self.failure.text)


def error_reason(error: OSError) -> str:
    """Return the message of a socket or OpenSSL error, without error numbers and source locations."""
    reason: str = getattr(error, "reason", None) or error.strerror or str(error)
    return reason.replace("_", " ").lower()
