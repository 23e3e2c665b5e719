"""A running member reports the certificate that it presents to its peers, and doctor checks it."""

import shutil

import pytest

from etcdpy.testing.ports import free_ports
from tests.operations.doctor.conftest import ctl, own_stage  # noqa: F401 - fixtures
from tests.operations.doctor.stage import finding
from tests.support.scrape import scrape
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


EXPIRY = "etcdpy_certificate_expiry_timestamp_seconds"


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


@pytest.mark.release
def test_generated_certificates_are_reported_and_can_be_renewed(own_stage):  # noqa: F811
    peer, client = (f"https://127.0.0.1:{port}" for port in free_ports(2))
    names = ("--listen-peer-urls", "--initial-advertise-peer-urls", "--initial-cluster=default")
    server = own_stage.server(
        *(f"{name}={peer}" for name in names),
        f"--listen-metrics-urls={client}",
        "--auto-tls",
        "--peer-auto-tls",
    )

    def expiry_by_flag():
        series = scrape(server.endpoint).values.items()
        return {dict(labels)["flag"]: time for (name, labels), time in series if name == EXPIRY}

    eventually(lambda: set(expiry_by_flag()) == {"auto-tls", "peer-auto-tls"})
    before = expiry_by_flag()

    # The steps of the alert's page.
    server.stop()
    shutil.rmtree(server.data_directory / "fixtures")
    server.flags += ("--self-signed-cert-validity=2",)
    server.start()
    eventually(lambda: all(expiry_by_flag()[flag] > time for flag, time in before.items()))
