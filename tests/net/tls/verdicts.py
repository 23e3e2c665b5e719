"""Runs a handshake, and tells whether our side has accepted or refused the certificate."""

import ssl

from etcdpy.net.tls.contexts import Observer, ReloadingContext
from etcdpy.net.tls.settings import Setup
from tests.net.tls import table
from tests.net.tls.handshakes import handshake
from tests.net.tls.table import ACCEPTED, REFUSED

PLAIN = "cfssl: ECDSA"


class Recorder(Observer):
    def __init__(self):
        self.failures = []

    def failed(self, remote, error):
        self.failures.append(error)


def verifying(ca, *, is_server, **more):
    own = table.cases()[PLAIN]
    return ReloadingContext(Setup(is_server=is_server, cert=own.cert, key=own.key, ca=ca, **more), Recorder())


def outcome(ours, other, host="127.0.0.1"):
    """Return the verdict of our side, and its refusal."""
    try:
        handshake(*((other, ours) if ours.setup.is_server else (ours, other)), host=host)
    except ssl.SSLError:
        return REFUSED, ours.observer.failures[-1]
    return ACCEPTED, ""
