"""The memory of `etcdpyctl history` does not grow with the size of a deletion."""

import json
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.operations.backup.rolling_back import QUICK, wait_until_archived
from tests.support.client import Client
from tests.support.programs import clean_environment
from tests.support.server import Server
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.explore,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]

# The smaller deletion already fills the batches of a replay.
SIZES = (125_000, 1_000_000)
TXN_KEYS = 125
# Keeping 40 bytes for each key would exceed this.
GROWTH_BYTES_MAX = 32 << 20
# One request can visit a million keys, which takes long on a busy machine.
PATIENT = ("--dial-timeout=30s", "--command-timeout=300s")


def run_measured(*arguments):
    """Run etcdpyctl. Return its result and its peak memory, without the mapped files of a replay."""
    command, peak = [sys.executable, "-m", "etcdpy.commands.ctl.main", *PATIENT, *arguments, "-wjson"], 0
    with subprocess.Popen(command, env=clean_environment(), stdout=subprocess.PIPE) as process:
        while process.poll() is None:
            if found := re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                peak = max(peak, 1024 * int(found[1]))
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.01)
        assert process.returncode == 0
        return json.loads(process.stdout.read()), peak


@pytest.mark.parametrize(
    ("kind", "has_backup"),
    [("candidate", False), ("reference", False), ("candidate", True)],
    ids=["etcdpy", "etcd", "archive"],
)
def test_memory_does_not_grow_with_a_deletion(kind, has_backup, request, tmp_path):
    url, peaks = (tmp_path / "archive").as_uri(), []
    flags = (*QUICK, *([f"--backup-url={url}"] if has_backup else []))
    with Server(request.getfixturevalue(kind), tmp_path, flags) as server, Client(server.endpoint) as client:
        if has_backup:
            wait_until_archived(url, 1)
        for size in SIZES:
            for first in range(0, size, TXN_KEYS):
                puts = (pb.PutRequest(key=b"/%d/%07d" % (size, first + one)) for one in range(TXN_KEYS))
                client.call(pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]))
            # The request may time out on the server, which still applies it.
            client.outcome(pb.DeleteRangeRequest(key=b"/", range_end=b"0"))
            eventually(lambda size=size: not client.range(b"/%d/0000000" % size).count, 600)
            source = [f"--from-backup={url}"] if has_backup else []
            found, peak = run_measured(
                f"--endpoints={server.endpoint}", "history", f"/{size}/", "--prefix", *source
            )
            assert (found["changes"][0]["count"], "time" in found["changes"][0]) == (size, has_backup)
            peaks.append(peak)
    sys.stdout.write(f"peak memory in MiB: {[peak >> 20 for peak in peaks]}\n")
    assert peaks[1] - peaks[0] < GROWTH_BYTES_MAX
