"""What `doctor` says about a backup that works, that fails, and that a learner makes."""

from contextlib import ExitStack
from dataclasses import replace

import pytest

from etcdpy.operations.doctor.rules import backup
from tests.operations.doctor.stage import PATIENT, Shared, Stage, codes
from tests.support.console import PASSWORD, enable_auth
from tests.support.programs import built_kind
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

OFTEN = "--backup-interval=100ms"


def wait_for(stage, arguments, is_found):
    reports = []
    eventually(lambda: reports.append(stage.doctor(*arguments)) or is_found(reports[-1]))
    return reports[-1]


def reaches(revision):
    return lambda report: f"reaches revision {revision}; no change is waiting" in "".join(report["notes"])


def about_backup(report):
    return {code for code in codes(report) if code.startswith(("backup", "learner", "mixed"))}


def test_a_store_that_fails_and_returns(candidate, tmp_path, ctl, monkeypatch):
    archive, away = tmp_path / "archive", tmp_path / "away"
    with ExitStack() as stack:
        stage = Stage(Shared(candidate, tmp_path, stack), tmp_path, stack, ctl)
        server = stage.server(OFTEN, f"--backup-url={archive.as_uri()}")
        client, arguments = stage.client(server), [server.endpoint]
        client.put("key", "1")
        report = wait_for(stage, arguments, reaches(2))
        assert (report["unarchived_age_seconds"], about_backup(report)) == (0, set())

        monkeypatch.setattr(backup, "UNARCHIVED_AGE_S_MAX", 0)
        archive.rename(away)
        archive.write_text("not a directory")
        client.put("key", "2")
        expected = {"backup-lags", "backup-lost-files"}
        report = wait_for(stage, arguments, lambda one: about_backup(one) == expected)
        assert report["unarchived_age_seconds"] > 0

        archive.unlink()
        away.rename(archive)
        assert about_backup(wait_for(stage, arguments, reaches(3))) == {"backup-lost-files"}


def test_an_unmounted_archive_is_reported_until_it_returns(candidate, tmp_path, ctl):
    archive, away = tmp_path / "archive", tmp_path / "away"
    with ExitStack() as stack:
        stage = Stage(Shared(candidate, tmp_path, stack), tmp_path, stack, ctl)
        server = stage.server(OFTEN, f"--backup-url={archive.as_uri()}")
        wait_for(stage, [server.endpoint], reaches(1))
        server.stop()
        archive.rename(away)
        server.start()
        wait_for(stage, [server.endpoint], lambda report: about_backup(report) == {"backup-failing"})
        eventually(lambda: "Mount its disk" in server.log)
        away.rename(archive)
        wait_for(stage, [server.endpoint], lambda report: not about_backup(report))


@pytest.mark.parametrize("release", ["3.7", pytest.param("3.6", marks=pytest.mark.release)])
def test_a_learner_that_archives_a_cluster_of_etcd(release, candidate, tmp_path, ctl):
    url = (tmp_path / "archive").as_uri()
    with ExitStack() as stack:
        stage = Stage(Shared(built_kind(release), tmp_path, stack), tmp_path, stack, ctl)
        cluster = stage.cluster(kinds=[stage.kind])
        (voter,) = cluster.members
        kind = replace(candidate, command=(*candidate.command, OFTEN, f"--backup-url={url}"))
        cluster.join(learner := cluster.new_member("backup", kind), learner=True)
        client = stage.client(voter)
        client.put("key", "value")
        wait_for(stage, [voter.endpoint], reaches(2))
        assert cluster.ctl("endpoint", "health", "--cluster", members=[voter]) is None
        assert cluster.ctl("defrag", "--cluster", members=[voter]) is None

        client.delete("key")
        client.compact(3)
        wait_for(stage, [voter.endpoint], reaches(3))
        enable_auth(client)
        arguments = [voter.endpoint, f"--user=root:{PASSWORD}"]
        rollback = ("rollback", "key", "--to-rev=2", f"--from-backup={url}", "--yes")
        code, _, errors = ctl(*PATIENT, f"--endpoints={voter.endpoint}", arguments[1], *rollback)
        assert code == 0, errors
        report = wait_for(stage, arguments, reaches(4))
        assert about_backup(report) == set()
        assert "--max-learners" in report["notes"][1]

        cluster.kill(learner)
        report = wait_for(stage, arguments, lambda one: about_backup(one) == {"backup-stopped"})
        assert not any(word in str(report["findings"]).lower() for word in ("promote", "remove"))
