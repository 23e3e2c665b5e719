"""Whether a repair installs, keeps or deletes a file, on made-up facts."""

from dataclasses import replace

from etcdpy.server.repair import file_decisions as files
from etcdpy.server.repair.file_decisions import FREE_BYTES_MIN, LOG_WAIT_S, Delete, Keep, Use
from tests.server.agreement.evidence import PEERS_AGREE, known, table

ARRIVALS = {
    "requested": ({}, False, Use, ""),
    "requested, beside a Raft snapshot": ({}, True, Use, ""),
    "the request has ended": ({"is_pulling": False}, False, Delete, "not requested"),
    "from another member": ({"asked": {3}}, False, Delete, "not requested"),
    "named like a refused file": ({"refused_index": 50}, False, Delete, "refused file"),
    "a second one": ({"has_received": True}, False, Keep, "about to be installed"),
    "unwanted, beside a Raft snapshot": ({"asked": {3}}, True, Keep, "about to be installed"),
}


@table(("changes", "has_snapshot", "kind", "reason"), ARRIVALS)
def test_decide_arrival(changes, has_snapshot, kind, reason):
    request = files.Request(is_pulling=True, asked={2}, has_received=False, refused_index=0)
    decision = files.decide_arrival(replace(request, **changes), 2, 50, has_unsaved_snapshot=has_snapshot)
    assert isinstance(decision, kind)
    assert kind is Use or reason in decision.reason


INSTALLATIONS = {
    "at the end of the log": ({}, Use),
    "within the log": ({"oldest_index": 40, "saved_index": 60}, Use),
    "after a long wait": ({"waited_s": LOG_WAIT_S + 1}, Use),
    "beside a Raft snapshot": ({"has_unsaved_snapshot": True}, Keep),
    "too old": ({"oldest_index": 51}, Delete),
    "too old, beside a Raft snapshot": ({"oldest_index": 51, "has_unsaved_snapshot": True}, Keep),
    "its entry is not saved": ({"saved_index": 49}, Keep),
    "its entry is missing": ({"term_in_log": None}, Keep),
    "another term": ({"term_in_log": 2, "waited_s": LOG_WAIT_S}, Keep),
    "another term for too long": ({"term_in_log": 4, "waited_s": LOG_WAIT_S + 1}, Delete),
}


@table(("changes", "kind"), INSTALLATIONS)
def test_decide_install(changes, kind):
    file = files.ReceivedFile(
        index=50,
        term=3,
        waited_s=0,
        oldest_index=50,
        saved_index=50,
        term_in_log=3,
        has_unsaved_snapshot=False,
    )
    assert isinstance(files.decide_install(replace(file, **changes)), kind)


DAMAGED_FILES = {
    "a quorum has the data": ({}, Delete),
    "already gone": ({"exists": False}, Keep),
    "it frees too little": ({"available_bytes": 30}, Keep),
    "its data differs": ({"is_in_doubt": True}, Keep),
    "no quorum": ({"sources": [2]}, Keep),
}


@table(("changes", "kind"), DAMAGED_FILES)
def test_decide_damaged_file(changes, kind):
    file = files.DamagedFile(
        exists=True, size_bytes=120, in_use_bytes=100, available_bytes=31, is_in_doubt=False, sources=[2, 3]
    )
    assert isinstance(files.decide_damaged_file(replace(file, **changes), known({}, PEERS_AGREE)), kind)


OLD_FILES = {
    "enough space": (FREE_BYTES_MIN + 100, False, Keep),
    "no space for a copy": (FREE_BYTES_MIN + 99, False, Delete),
    "unknown space": (None, False, Keep),
    "a flush lacks space": (None, True, Delete),
}


@table(("available_bytes", "is_full", "kind"), OLD_FILES)
def test_decide_old_file(available_bytes, is_full, kind):
    assert isinstance(files.decide_old_file(available_bytes, 100, is_full=is_full), kind)
