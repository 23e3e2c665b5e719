"""A running member reports the certificate that it presents to its peers, and doctor checks it."""

import pytest

from etcdpy.testing.ports import free_ports
from tests.operations.doctor.conftest import ctl, own_stage  # noqa: F401 - fixtures
from tests.operations.doctor.stage import finding

pytestmark = pytest.mark.cluster


def test_doctor_finds_an_expiring_peer_client_certificate(own_stage):  # noqa: F811
    authority, short = own_stage.shared.authority, own_stage.shared.issued(-80, 10)
    url = f"https://127.0.0.1:{free_ports(1)[0]}"
    names = ("--listen-peer-urls", "--initial-advertise-peer-urls", "--initial-cluster=default")
    server = own_stage.server(
        *(f"{name}={url}" for name in names),
        *authority.peer_flags(authority.member()),
        f"--peer-client-cert-file={short.cert}",
        f"--peer-client-key-file={short.key}",
    )
    text = finding(own_stage.doctor(server.endpoint), "certificate-expires")["text"]
    assert text.endswith("It is used by --peer-client-cert-file of default.")
