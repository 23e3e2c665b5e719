"""A Compose member without data asks the others for the member list, with the members' own verifier."""

import asyncio
import os
import subprocess
from dataclasses import replace

import pytest

from etcdpy import embed
from etcdpy.commands import container_certificates
from etcdpy.commands.container import legacy
from etcdpy.config.logs.logger import Logger
from etcdpy.state.cluster.urls import valid_urls
from tests.support.inprocess import configurations, run
from tests.support.pki import Authority
from tests.support.tiers import installed_program

pytestmark = pytest.mark.land


def test_ca_without_a_key_usage_is_accepted_and_a_wrong_one_is_reported(tmp_path, monkeypatch, capsys):
    create = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=own -keyout ca-key.pem"
    subprocess.run([installed_program("openssl"), *create.split(), "-out=ca.pem"], cwd=tmp_path, check=True)
    container_certificates.renew(tmp_path, ["localhost"], [], os.getuid())
    pair = str(tmp_path / "localhost/peer.pem")
    ca = str(tmp_path / "ca.pem")
    (plain,) = configurations(tmp_path, 1, peer_cert_file=pair, peer_key_file=pair, peer_trusted_ca_file=ca)
    port = plain.listen_peer_urls[0].port
    config = replace(plain, listen_peer_urls=tuple(valid_urls([f"https://127.0.0.1:{port}"])))
    for name, value in {"PEER_PAIR": pair, "PEER_PORT": port, "TIMEOUT_S": 30}.items():
        monkeypatch.setattr(legacy, name, value)

    async def ask():
        server = await embed.start(config, Logger.silent())
        try:
            for trusted, count in ((ca, 1), (Authority(tmp_path / "other").ca, 0)):
                monkeypatch.setattr(legacy, "CA", trusted)
                found = await asyncio.to_thread(legacy.fetch_members, "localhost", is_secure=True)
                assert len(found) == count
                assert ("unknown authority" in capsys.readouterr().err) == (count == 0)
        finally:
            await server.stop()

    run(ask())
