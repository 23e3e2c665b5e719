"""`deploy/compose/secure.sh` in a directory that it has prepared before. tests/docker runs the cluster."""

import subprocess

from tests.deploy.manifests import DEPLOY


def test_lost_password_of_a_cluster_is_not_replaced(tmp_path, monkeypatch):
    monkeypatch.delenv("COMPOSE_FILE", raising=False)
    (tmp_path / "docker-compose.yml").touch()
    (tmp_path / ".env").write_text("COMPOSE_FILE=docker-compose.yml:deploy/compose/secure.yml\n")
    (tmp_path / "secure/m1").mkdir(parents=True)
    command = ["sh", DEPLOY / "compose/secure.sh"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, (tmp_path / "secure/root.password").exists()) == (1, False)
    assert "Write the password of root" in done.stderr
