"""Which volumes a Compose member accepts. tests/docker has this on a real engine."""

import os
import re
import shutil
import subprocess

import pytest

from etcdpy.commands import container_certificates
from etcdpy.commands.container import clone_memory
from etcdpy.config.value_types import ConfigError

pytestmark = pytest.mark.land


class Clone:
    """A clone's directory. The volumes of all clones are beside it."""

    def __init__(self, directory, monkeypatch):
        self.directory = directory
        self._monkeypatch = monkeypatch

    def issue(self, *flags):
        secure = self.directory / "secure"
        secure.mkdir(parents=True, exist_ok=True)
        assert (
            container_certificates.main([str(secure), "--members=m1", f"--user={os.getuid()}", *flags]) == 0
        )

    def start(self, project, **options):
        """Do what `docker compose up` does for one member, and return its volume."""
        memory = self.directory / ".volumes"
        memory.mkdir(parents=True, exist_ok=True)
        for path in memory.iterdir():  # two starts must not fall into one tick of the clock
            os.utime(path, (0, path.stat().st_mtime - 1))
        self.issue(f"--memory={memory}")
        volume = self.volume(project)
        self._monkeypatch.setattr(clone_memory, "MEMORY", memory)
        clone_memory.claim_volume(volume, {"ETCDPY_VOLUMES_OF": project}, **options)
        return self.fill(project)

    def start_with_0_10_0(self, project):
        self.issue()
        return self.fill(project)

    def volume(self, project):
        volume = self.directory.with_name(f"{project}_m1")
        volume.mkdir(exist_ok=True)
        return volume

    def fill(self, project):
        volume = self.volume(project)
        (volume / "member/snap").mkdir(parents=True, exist_ok=True)
        (volume / "member/snap/db").touch()
        return volume

    def refusal(self, project):
        with pytest.raises(ConfigError) as caught:
            self.start(project)
        return f"{caught.value} {caught.value.hint}"

    def follow(self, refusal):
        command = re.search(r"run `([^`]+)`", refusal)[1]
        subprocess.run(["sh", "-ec", command], cwd=self.directory, check=True)


@pytest.fixture
def clone(tmp_path, monkeypatch):
    return Clone(tmp_path / "first", monkeypatch)


@pytest.fixture
def other(tmp_path, monkeypatch):
    return Clone(tmp_path / "second", monkeypatch)


def test_lost_volume_and_lost_certificates_stop_nothing(clone):
    mark = (clone.start("a") / ".clone").read_text()
    shutil.rmtree(clone.volume("a"))
    assert (clone.start("a") / ".clone").read_text() == mark
    shutil.rmtree(clone.directory / "secure")
    assert (clone.start("a") / ".clone").read_text() == mark


def test_volumes_of_another_project_need_to_be_accepted(clone):
    clone.start("a")
    assert "`ETCDPY_VOLUMES_OF=a`" in clone.refusal("mistyped")
    clone.follow(clone.refusal("b"))
    for project in "bab":
        clone.start(project)
    shutil.rmtree(clone.volume("a"))
    assert "`ETCDPY_VOLUMES_OF=b`" in clone.refusal("a")


def test_second_clone_gets_its_own_volumes_or_takes_over(clone, other):
    clone.start("a")
    refusal = other.refusal("a")
    assert "belong to another clone" in refusal
    other.start("b")
    clone.start("a")
    other.follow(refusal)
    other.start("a")
    assert "belong to another clone" in clone.refusal("a")


def test_data_that_a_restore_has_set_aside_is_protected_too(clone, other):
    volume = clone.start("a")
    (volume / "member").rename(volume / "member.before-1")
    assert "belong to another clone" in other.refusal("a")


def test_cluster_of_0_10_0_starts_only_where_it_has_data(clone):
    clone.start_with_0_10_0("a")
    assert "`ETCDPY_VOLUMES_OF=NAME`" in clone.refusal("b")
    clone.start_with_0_10_0("by-accident")
    clone.start("a")
    assert "`ETCDPY_VOLUMES_OF=a`" in clone.refusal("by-accident")


def test_member_without_data_may_join_a_running_cluster_of_0_10_0(clone):
    shutil.rmtree(clone.start_with_0_10_0("a"))
    assert (clone.start("a", has_running_peer=lambda: True) / ".clone").exists()


def test_check_notes_nothing(clone):
    assert not (clone.start("a", is_check=True) / ".clone").exists()
    clone.start("b")


def test_unreadable_mark_is_not_taken_for_none(clone):
    (clone.volume("a") / ".clone").mkdir()
    assert "cannot tell whose volume this is" in clone.refusal("a")


def test_the_directory_of_an_archive_is_created_only_once(clone, tmp_path):
    clone.start("first")
    archive = tmp_path / "backup/of/us"
    clone_memory.install_archive(archive)
    archive.rmdir()  # as if its disk were not mounted
    clone_memory.install_archive(archive)
    assert not archive.exists()
    clone_memory.install_archive(tmp_path / "backup/other")
    assert (tmp_path / "backup/other").is_dir()
    clone.start("first")
