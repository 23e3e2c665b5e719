"""Replaces the data directories of a cluster's members, with copies or from a snapshot."""

import subprocess
import sys
from pathlib import Path


def move_data(members, source, target):
    for member in members:
        (member.directory / (member.name + source)).rename(member.directory / (member.name + target))


def restore(cluster, member, file, *more):
    names = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise-peer-urls=")
    flags = [flag for flag in cluster._arguments(member) if flag.startswith(names)]
    flags.append("--bump-revision=0")  # `more` overrides it
    command = [Path(sys.executable).with_name("etcdpyutl"), "snapshot", "restore", str(file), *flags, *more]
    subprocess.run(command, check=True, capture_output=True, timeout=60)
