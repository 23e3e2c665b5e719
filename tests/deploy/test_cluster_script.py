"""`deploy/systemd/cluster.sh` configures hosts, and adds a second site. The hosts are directories here."""

import os
import subprocess

import pytest
import yaml

from tests.deploy.manifests import DEPLOY

pytestmark = pytest.mark.land

FIRST = "m1 10.0.0.1\nm2 10.0.0.2\nm3 10.0.0.3\n"
SECOND = "\ufeffm4 10.0.0.4 replica\nm5 10.0.0.5 replica # far away\r\n\nm6  10.0.0.6 replica"
FAKES = {
    "ssh": """[ "$1" != -n ] || shift
export HOST=${1#root@}; mkdir -p "$HOST"; sh -c "$(echo "$2" | sed "s|/etc/default|$HOST|g")" """,
    "systemctl": """case $1 in
is-active) test -e "$HOST/active" ;;
*start) touch "$HOST/active"; [ "$2" = --no-block ] && echo "start $HOST" || echo "$1 $HOST" ;;
esac >>events""",
    "etcdpyctl": "echo health >>events; test ! -e unhealthy",
    "scp": 'while [ $# -gt 1 ]; do test -s "$1" || exit 1; shift; done',
    "chown": "",
}


@pytest.fixture
def run(tmp_path):
    (tmp_path / "bin").mkdir()
    for name, text in FAKES.items():
        (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / "bin" / name).chmod(0o755)
    (tmp_path / "shared.env").write_text("ETCD_COMPACT_ON_QUOTA=true\n")
    create_ca = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca -keyout ca-key.pem"
    subprocess.run(["openssl", *create_ca.split(), "-out", "ca.pem"], cwd=tmp_path, check=True)
    environment = {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}", "PROMETHEUS": str(tmp_path / "prometheus")}

    def run(command, members, code=0):
        (tmp_path / "members.txt").write_text(members)
        (tmp_path / "events").write_text("")
        words = ["sh", DEPLOY / "systemd/cluster.sh", *command.split()]
        done = subprocess.run(
            words, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done.stderr
        return done.stderr or ", ".join((tmp_path / "events").read_text().splitlines())

    return run


def test_a_second_site_is_added_with_one_restart_at_a_time(run, tmp_path):
    run("configure", FIRST)
    assert run("deploy", FIRST) == "start 10.0.0.1, start 10.0.0.2, start 10.0.0.3"
    password = (tmp_path / "root.password").read_text()
    (tmp_path / "prometheus").mkdir()
    (tmp_path / "prometheus/etcd-targets.yml").touch()

    both = f"{SECOND}\n{FIRST}"
    assert "run configure" in run("deploy", both, code=1)
    run("configure", both)
    (tmp_path / "unhealthy").touch()
    assert "m1 was not restarted" in run("deploy", both, code=1)
    (tmp_path / "unhealthy").unlink()
    restarts = [f"health, restart 10.0.0.{number}" for number in (1, 2, 3)]
    assert run("deploy", both) == ", ".join([*restarts, "start 10.0.0.4, start 10.0.0.5, start 10.0.0.6"])
    assert "restart" not in run("deploy", both)

    settings = dict(line.split("=", 1) for line in (tmp_path / "10.0.0.1/etcdpy").read_text().splitlines())
    assert (settings["ETCD_LEARNER_SERVES_CLIENTS"], settings["ETCD_MAX_LEARNERS"]) == ("true", "4")
    assert settings["ETCD_PEER_CERT_ALLOWED_CN"] == "m4,m5,m6,m1,m2,m3"
    assert settings["ETCD_JOIN"].count("https://") == 6
    assert f"ETCDCTL_ENDPOINTS={settings['ETCD_JOIN']}\n" in (tmp_path / "admin.sh").read_text()
    (scraped,) = yaml.safe_load((tmp_path / "prometheus/etcd-targets.yml").read_text())
    assert sorted(scraped["targets"]) == [f"10.0.0.{number}:2381" for number in range(1, 7)]
    assert (tmp_path / "root.password").read_text() == password


def test_single_members_are_deployed_while_other_hosts_are_down(run):
    run("configure", FIRST)
    assert "m7 is not in members.txt" in run("deploy m2 m7", FIRST, code=1)
    assert run("deploy m3 m2", FIRST) == "start 10.0.0.2, start 10.0.0.3"


def test_the_certificate_of_a_member_needs_its_addresses(run, tmp_path):
    run("configure", FIRST)
    before = (tmp_path / "m1.pem").read_text()
    assert "m1 is a member" in run("certificate m1", FIRST, code=1)
    assert (tmp_path / "m1.pem").read_text() == before


def test_a_lost_root_password_is_not_replaced(run, tmp_path):
    run("configure", FIRST)
    (tmp_path / "root.password").unlink()
    assert "root.password is missing" in run("configure", FIRST, code=1)


@pytest.mark.parametrize(
    ("members", "complaint"),
    [
        ("", "is not NAME"),
        ("m1 10.0.0.1 replicas", "is not NAME"),
        ("../m1 10.0.0.1", "is not NAME"),
        ("m1 10.0.0.1\nm2 10.0.0.1", "10.0.0.1 is listed twice"),
        ("ca 10.0.0.1", "reserved"),
        ("m1 10.0.0.1 replica", "no voter"),
    ],
)
def test_a_wrong_list_is_refused_before_anything_is_written(run, tmp_path, members, complaint):
    assert complaint in run("configure", members, code=1)
    assert [path.name for path in tmp_path.glob("*.env")] == ["shared.env"]
