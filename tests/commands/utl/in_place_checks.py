"""Checks `recover --in-place` under crashes and full disks, in this process or in a mount namespace."""

import json
import os
import shlex
import shutil
from contextlib import ExitStack, suppress
from pathlib import Path
from unittest.mock import patch

from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.server.startup.bootstrap import DataDirectoryError, check_is_usable
from etcdpy.server.startup.crash_note import CrashNote
from etcdpy.server.startup.fence import EXEMPTIONS_NAME
from tests.commands.utl.conftest import Utl
from tests.commands.utl.outages import stored_keys

IN_PLACE = ("--data-dir=data", "--in-place")
STEPS = ("rename", "mkdir", "unlink", "rmdir", "fsync")


def files_of(*directories):
    paths = [path for directory in directories for path in directory.glob("*") if path.is_file()]
    # `--go-back` adds its exemptions before it moves the data.
    return {path.name: path.read_bytes() for path in paths if EXEMPTIONS_NAME not in path.name}


class Volumes:
    """A member in `root`, whose directories may be mount points. An image has all that a crash leaves."""

    def __init__(self, root, original, wal_dir):
        self.utl = Utl(root)
        self.layout = resolve_layout(str(root / "data"), wal_dir and str(root / wal_dir))
        self.flags = (*IN_PLACE, *([f"--wal-dir={wal_dir}"] if wal_dir else []))
        shutil.copytree(original / "data/member/snap", self.layout.snap_dir, dirs_exist_ok=True)
        shutil.copytree(original / "data/member/wal", self.layout.wal_dir, dirs_exist_ok=True)
        CrashNote(self.layout.snap_dir).write(OSError())
        self.old_files = self.files()

    def files(self):
        found = files_of(self.layout.snap_dir, self.layout.wal_dir)
        return {
            name: content for name, content in found.items() if not name.startswith(("tmp.", "crash-note"))
        }

    def image(self):
        def read(path):
            with path.open("rb") as file:
                return file.read(1 << 20)

        return {path: None if path.is_dir() else read(path) for path in sorted(self.utl.directory.rglob("*"))}

    def load(self, image):
        for path in sorted(self.utl.directory.rglob("*"), reverse=True):
            with suppress(OSError):
                path.rmdir() if path.is_dir() else path.unlink()
        for path, content in image.items():
            path.mkdir(exist_ok=True) if content is None else path.write_bytes(content)

    def run(self, before_step, *words):
        def wrapped(function):
            return lambda *arguments, **keys: (before_step(), function(*arguments, **keys))[1]

        with ExitStack() as stack:
            for name in STEPS:
                stack.enter_context(patch.object(os, name, wrapped(getattr(os, name))))
            return self.utl.run("recover", *words, *self.flags, "-w", "json")

    def crashes(self, *words):
        """Run a command, and return its result and the images with different names that it has passed."""
        images = []
        done = self.run(lambda: images.append(self.image()), *words)
        assert done.code == 0, done.errors
        return json.loads(done.output), list({tuple(image): image for image in images}.values())

    def settle(self):
        """Do what the member's error says. Return which data it then has."""
        prefix = ""
        try:
            check_is_usable(self.layout)
        except DataDirectoryError as error:
            command = str(error).partition("run: etcdpyutl ")[2]
            prefix = "finished "
        if prefix:
            CrashNote(self.layout.snap_dir).write(OSError())  # a refused start creates this file
            assert "has not finished" in self.utl.run("recover", "data", "--dry-run").errors
            self.utl.run_ok(*shlex.split(command))
            check_is_usable(self.layout)
        if self.files() == self.old_files:
            return f"{prefix}old"
        assert files_of(*self.utl.directory.rglob("member.before-*/*")) == self.old_files
        assert b"last" in stored_keys(self.layout.backend)
        assert read_member(self.layout).snapshot_index == 1
        assert "origin" in self.files()
        return f"{prefix}new"

    def outcomes(self, images):
        found = set()
        for image in images:
            self.load(image)
            found.add(self.settle())
        return found


def check_crashes(root, original, wal_dir):
    volumes = Volumes(Path(root), Path(original), wal_dir)
    result, images = volumes.crashes("data")
    go_back = shlex.split(result["steps_back"][1])[-1]
    _, images_back = volumes.crashes(go_back)
    assert volumes.outcomes(images) == {"old", "finished new", "new"}
    assert volumes.outcomes(images_back) == {"new", "finished old", "old"}


def check_full_disks(root, original, wal_dir):
    volumes = Volumes(Path(root), Path(original), wal_dir)
    for place in (volumes.layout.snap_dir, volumes.layout.wal_dir):
        (place / "others").mkdir()
        for free_bytes in (0, 100_000, 400_000, 4 << 20) if place.name == "snap" else (0, 4 << 20):
            start = volumes.image()
            with (place / "others/filler").open("wb") as filler:
                os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(place).free - free_bytes)
            done = volumes.utl.run("recover", "data", *volumes.flags)
            assert done.code or free_bytes
            assert not done.code or "space left" in done.errors or "disk full" in done.errors, done.errors
            assert volumes.settle() == ("old" if done.code else "new")
            volumes.load(start)
