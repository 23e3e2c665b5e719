"""A member whose backup has lost a flag says so, and `backup now` makes a base."""

import json

import pytest

from etcdpy.client import Client
from etcdpy.commands.cli import run_command
from tests.operations.backup import drill
from tests.operations.doctor.conftest import ctl  # noqa: F401 - a fixture
from tests.operations.doctor.stage import PATIENT
from tests.operations.join.members import Members
from tests.support.backups import generate_identity
from tests.support.console import PASSWORD, enable_auth
from tests.support.scrape import scrape
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

PRIVATE, PUBLIC = generate_identity()
PAUSED = "the backup is paused"
ENCRYPTED = f"--backup-recipient={PUBLIC}"


@pytest.fixture
def url(tmp_path):
    return (tmp_path / "archive").as_uri()


def lost_flags(server):
    values = scrape(server.endpoint).values.items()
    return [dict(labels)["flag"] for (name, labels), lost in values if "protection_lost" in name and lost]


def has_tried_to_upload(server):
    metrics = scrape(server.endpoint)
    return any(
        metrics.value(f"etcdpy_backup_{name}") for name in ("last_check_timestamp_seconds", "upload_failing")
    )


def run(kind, directory, *flags):
    """Run a member until it has archived its start, or failed to. Return its lost flags and its log."""
    with Server(kind, directory, ("--backup-interval=100ms", *flags)) as server:
        if any("file:" in flag for flag in flags):
            eventually(lambda: has_tried_to_upload(server))
        lost = lost_flags(server)
        server.stop()
        return lost, server.log_path.read_text()


def test_forgotten_flags_are_reported_until_they_are_confirmed(candidate, tmp_path, url):
    here, elsewhere = f"--backup-url={url}", f"--backup-url={url}2"
    assert run(candidate, tmp_path, here, ENCRYPTED, "--backup-retention=30d")[0] == []
    lost, log = run(candidate, tmp_path)
    assert (lost, "no backup is made" in log) == (["backup-url"], True)
    assert run(candidate, tmp_path, "--backup-url=none")[0] == []
    for _ in range(2):
        assert run(candidate, tmp_path, elsewhere)[0] == ["backup-recipient", "backup-retention"]
    assert not list(tmp_path.glob("archive2/*"))
    assert run(candidate, tmp_path, elsewhere, "--backup-recipient=none", "--backup-retention=7d")[0] == []


def test_a_restored_member_knows_its_parent_its_encryption_and_its_retention(candidate, tmp_path, url):
    run(candidate, tmp_path / "old", f"--backup-url={url}", ENCRYPTED, "--backup-retention=30d")
    (tmp_path / "key").write_text(PRIVATE)
    restore = ("restore", url, f"--identity={tmp_path}/key", f"--data-dir={tmp_path}/new/data")
    assert ENCRYPTED in drill.run_utl("backup", *restore).output
    lost, log = run(candidate, tmp_path / "new", f"--backup-url={url}2")
    assert (lost, PAUSED in log) == (["backup-recipient", "backup-retention"], True)
    assert not list(tmp_path.glob("archive2/*"))
    assert run(candidate, tmp_path / "new", f"--backup-url={url}2", ENCRYPTED)[0] == ["backup-retention"]
    (old,), (new,) = (drill.backup_json("list", one)["timelines"] for one in (url, f"{url}2"))
    assert (new["parent"], new["reason"]) == (old["id"], "a restore that was not in place")

    # This data has no notes, as after `snapshot restore`. The archive shows that flags are missing.
    other = (candidate, tmp_path / "other", f"--backup-url={url}", "--refuse-empty-bootstrap=false")
    lost, log = run(*other)
    assert (lost, PAUSED in log) == (["backup-recipient"], True)
    assert len(drill.backup_json("list", url)["timelines"]) == 1
    lost, log = run(*other, "--backup-recipient=none")
    assert lost == ["backup-retention"]
    assert "the archive's longer retention stays in use" in log


def test_a_new_cluster_with_one_recipient_stores_no_plain_text(tmp_path, url):
    with Members(tmp_path, 3, f"--backup-url={url}", "--backup-interval=100ms") as members:
        encrypting, *others = members.members
        members.run(encrypting, members.initial(*members.members), ENCRYPTED)
        eventually((tmp_path / "archive/encrypted").exists)  # without a quorum
        members.stop_member(encrypting)
        for member in others:
            members.run(member, members.initial(*members.members))
        for member in others:
            members.wait_for(member, PAUSED)
        with members.connect(others[0]) as client:
            revision = client.put("key", "value").header.revision
        assert [path.name for path in (tmp_path / "archive").iterdir()] == ["encrypted"]
        members.run(encrypting, members.initial(*members.members), ENCRYPTED)
        drill.wait_until_archived(url, revision)


@pytest.mark.parametrize(
    ("variable", "warning"),
    [
        ("URL", "no backup is made"),
        ("RETENTION", "--backup-retention is no longer set or is empty"),
    ],
)
def test_an_empty_variable_is_accepted_with_a_warning(tmp_path, url, capsys, monkeypatch, variable, warning):
    monkeypatch.setenv("ETCD_BACKUP_URL", url)
    monkeypatch.setenv(f"ETCD_BACKUP_{variable}", "")
    assert run_command(["--check-config", f"--data-dir={tmp_path}/data"]) == 0
    assert f"warning: {warning}" in capsys.readouterr().err


def test_a_member_with_data_and_an_empty_recipient_serves_and_pauses(candidate, tmp_path, url, ctl):  # noqa: F811
    run(candidate, tmp_path)
    with Server(candidate, tmp_path, (f"--backup-url={url}", "--backup-recipient=")) as server:
        eventually(lambda: has_tried_to_upload(server))
        assert PAUSED in ctl("backup", "now", f"--endpoints={server.endpoint}", *PATIENT)[2]
        assert "--backup-recipient" in ctl("doctor", f"--endpoints={server.endpoint}", *PATIENT)[1]


def test_doctor_reports_a_lost_archive_and_a_lost_flag(candidate, tmp_path, url, ctl):  # noqa: F811
    run(candidate, tmp_path, f"--backup-url={url}", ENCRYPTED)
    (tmp_path / "archive").rename(tmp_path / "unmounted")
    with Server(candidate, tmp_path, (f"--backup-url={url}",)) as server:
        eventually(lambda: has_tried_to_upload(server))
        assert PAUSED in ctl("backup", "now", f"--endpoints={server.endpoint}", *PATIENT)[2]
        _, output, _ = ctl("doctor", f"--endpoints={server.endpoint}", *PATIENT, "-w", "json")
    assert {"backup-lost-files", "backup-protection-lost"} <= {
        one["code"] for one in json.loads(output)["findings"]
    }


def test_backup_now_needs_root_and_a_member_that_archives(candidate, tmp_path, url, ctl):  # noqa: F811
    def backup_now(endpoints, *flags):
        return ctl("backup", "now", f"--endpoints={endpoints}", *PATIENT, *flags)

    flags = (f"--backup-url={url}", "--backup-interval=1h", "--bcrypt-cost=4")
    with Server(candidate, tmp_path / "a", flags) as server, Server(candidate, tmp_path / "b") as plain:
        code, _, errors = backup_now(plain.endpoint)
        assert (code, "needs the endpoint of an etcdpy member" in errors) == (1, True)
        with Client(server.endpoint, timeout=30) as client:
            revision = client.put("key", "value").header.revision
            _, output, errors = backup_now(f"{plain.endpoint},{server.endpoint}")
            assert output.startswith(f"Made a base of revision {revision} "), errors
            assert drill.archived_revision(url) == revision
            client.user_add("guest", PASSWORD)
            enable_auth(client)
        assert "permission denied" in backup_now(server.endpoint, f"--user=guest:{PASSWORD}")[2]
        _, output, _ = backup_now(server.endpoint, f"--user=root:{PASSWORD}", "-w", "json")
        assert json.loads(output)["revision"] == revision


def test_a_restore_reads_the_later_log_only_if_users_have_changed(candidate, tmp_path, url):
    flags = (f"--backup-url={url}", "--backup-interval=100ms", "--bcrypt-cost=4")
    with Server(candidate, tmp_path, flags) as server, Client(server.endpoint, timeout=30) as client:
        drill.wait_until_archived(url, 1)  # with a later first base, the restore checks all file sizes
        for number in range(2, 6):
            if number == 3:
                client.user_add("guest", PASSWORD)
            drill.wait_until_archived(url, client.put("key", "value").header.revision)
        server.stop()
    last = max(tmp_path.glob("archive/*/log/*"))
    last.write_bytes(last.read_bytes()[:-1])
    for revision, changes in ((2, 1), (4, 0)):
        result = drill.backup_json(
            "restore", url, f"--revision={revision}", f"--data-dir={tmp_path}/{revision}"
        )
        assert (len(result["account_changes"]), result["warnings"]) == (changes, [])
