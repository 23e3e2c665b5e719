"""`deploy/compose/update.sh` beside a read replica, with a script in the place of Docker."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "deploy/compose/update.sh"
DOCKER = """#!/bin/sh
for last; do :; done
case $* in
    "compose config") printf 'ETCD_NAME: %s\\n' m1 m2 m3 r1 ;;
    "compose ps "*) echo "$last" ;;
    inspect*State*) if [ "$last" = "$DOWN" ]; then echo exited; else echo running healthy 0; fi ;;
    "compose exec "*) printf '%s, started, %s, peer, client, %s\\n' 2 m2 false 4 r1 "$IS_LEARNER" ;;
    "compose up "*) echo "$last" ;;
esac
"""


@pytest.mark.parametrize(
    ("down", "is_learner", "is_updated"),
    [("r1", "true", True), ("m2", "true", False), ("r1", "false", False)],
    ids=["replica is down", "voter is down", "promoted replica is down"],
)
def test_a_replica_neither_blocks_an_update_nor_stands_in_for_a_voter(down, is_learner, is_updated, tmp_path):
    (tmp_path / "docker").write_text(DOCKER)
    (tmp_path / "docker").chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "DOWN": down, "IS_LEARNER": is_learner}
    result = subprocess.run(
        ["sh", SCRIPT, "m1"], env=environment, capture_output=True, text=True, check=False
    )
    assert (result.returncode, result.stdout) == ((0, "m1\n") if is_updated else (1, "")), result.stderr
