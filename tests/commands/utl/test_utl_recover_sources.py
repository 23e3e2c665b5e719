"""The facts that `etcdpyutl recover` reads from small sources and passes to its decision. No cluster runs."""

import io
import json
import os
import shutil
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from etcdpy.operations.backup.format import Anchor, Mark
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.fencing.files import read_notes
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.operations.recover import recovery
from etcdpy.operations.recover.archive import ArchiveSource
from etcdpy.operations.recover.facts import Facts, Fingerprint, SourceKind
from etcdpy.operations.recover.member_log import fingerprints, read_committed
from etcdpy.proto import raft_pb2
from etcdpy.proto.etcdserver_pb2 import Request
from etcdpy.proto.rpc_pb2 import PutRequest
from etcdpy.raft import codec
from etcdpy.raft.messages import Entry, EntryType, HardState
from etcdpy.server.apply.requests import encode_request
from etcdpy.server.member.stored_id import encode_id
from etcdpy.server.report.backup_settings import ORIGIN_KEY, Origin
from etcdpy.server.snapshots import ReceivedDatabases
from etcdpy.storage import wal
from etcdpy.storage.bolt import write_snapshot
from etcdpy.testing.ports import free_ports
from tests.commands.utl import salvaging, stopped_source
from tests.commands.utl.in_place_checks import IN_PLACE
from tests.commands.utl.outages import recover
from tests.commands.utl.salvaging import DATABASE, append, copy, delete, put, replace_in, segment
from tests.commands.utl.stopped_source import (
    HISTORY_ID,
    add_raft_snapshot,
    decided_facts,
    facts_of,
    shrink_log,
)
from tests.operations.backup.archives import SECOND, TIMELINE_ID, History, base_state
from tests.support.backups import sample_snapshot, write_base

pytestmark = pytest.mark.land

stopped = stopped_source.stopped
data = stopped_source.data


CHILD_ID = "00000000000000bb"


def extend_log(data, entries):
    append(data, entries)
    shrink_log(data)


@pytest.fixture
def snapshot(utl):
    (utl.directory / "snapshot").write_bytes(sample_snapshot())
    return "snapshot"


@pytest.fixture
def restored(utl, snapshot):
    utl.run_ok("snapshot", "restore", snapshot, "--data-dir=restored", "--bump-revision=0")
    shrink_log(utl.directory / "restored")
    return utl.directory / "restored"


def made_up_puts(first, last):
    return [Entry(2, index, data=put(b"%d" % index, b"")) for index in range(first, last + 1)]


@pytest.fixture
def archive(utl):
    """A base at index 5, and a segment up to index 9 and revision 7."""
    path = utl.directory / "archive"
    history = History(open_store(path.as_uri()))
    history.entries = made_up_puts
    history.base(5)
    history.segment(6, 9, [Mark(index=9, revision=7, time_ns=9 * SECOND)])
    return SimpleNamespace(path=path, url=path.as_uri(), history=history)


def archive_of(stopped, utl, *later):
    """Archive the member's log, and the data of later entries. The base is made up, so it cannot be read."""
    url = (utl.directory / "archive").as_uri()
    member = read_member(resolve_layout(str(stopped.data), ""))
    log = [*(entry.Data for entry in member.entries), *later]
    terms = [*(entry.Term for entry in member.entries), *[stopped.last.Term] * len(later)]
    history = History(open_store(url), start={"cluster_id": stopped.identity.cluster_id})
    history.entries = lambda first, last: [
        Entry(terms[n - 1], n, data=log[n - 1]) for n in range(first, last + 1)
    ]
    history.base(2)
    history.segment(3, len(log), [Mark(index=len(log), revision=3, time_ns=9 * SECOND)])
    return SimpleNamespace(url=url, history=history)


def unrelated_archive_of(stopped, utl):
    """Return the URL of an archive with the member's cluster id, and none of its requests."""
    url = (utl.directory / "archive").as_uri()
    history = History(open_store(url), start={"cluster_id": stopped.identity.cluster_id})
    history.entries = made_up_puts
    history.base(5)
    history.segment(6, 9)
    return url


def add_child(archive, last, **start):
    """Add a timeline without writes, which continues the archive after the entry `last`."""
    usual = {
        "cluster_id": archive.history.timeline.cluster_id,
        "created_ns": 99 * SECOND,
        "reason": "a restore",
    }
    fork = {"parent": TIMELINE_ID, "parent_index": last.Index, "start_index": last.Index}
    child = History(archive.history.store, CHILD_ID, start=usual | fork | start)
    add_base(child, Entry(last.Term, last.Index, data=last.Data))


def add_base(history, entry):
    state = replace(base_state(entry.index), term=entry.term, revision=3, anchor=Anchor.of(entry))
    write_base(history.archive, history.timeline, state, [b"made up"], b"")


def preview(utl, *words):
    done = utl.run("recover", *words, "--dry-run", "-w", "json")
    assert done.output, done.errors
    return json.loads(done.output)


def test_facts_of_an_intact_directory(stopped, utl, data):
    extend_log(data, [put(b"c", b""), b"", delete(b"missing")])
    facts = facts_of(utl, "data")
    assert list(facts.entries) == list(range(1, stopped.last.Index + 4))
    assert facts == Facts(
        "data",
        SourceKind.DIRECTORY,
        revision=3,
        pending_writes=2,
        cluster_id=stopped.identity.cluster_id,
        history_id=HISTORY_ID,
        member_id=stopped.identity.member_id,
        members=frozenset({stopped.identity.member_id}),
        entries=facts.entries,
        committed=stopped.last.Index,
        is_verified=True,
    )
    assert decided_facts(utl, "data", "--data-dir=new") == replace(facts, revision=4, pending_writes=0)
    (data / "member/snap/disagreement").write_text("{}")
    assert facts_of(utl, "data") == replace(facts, has_disagreement=True)


def test_a_history_id_or_a_write_or_a_revision_shows_that_a_member_was_used(stopped, utl, restored):
    data = copy(stopped.unused, utl.directory / "data")
    history = data / "member/wal/history"
    history.write_bytes(encode_id(HISTORY_ID))
    assert not facts_of(utl, data).is_unused
    history.write_bytes(encode_id(HISTORY_ID, required_index=99))  # its snapshot was never installed
    assert facts_of(utl, data).is_unused
    extend_log(data, [put(b"a", b"")])
    assert not facts_of(utl, data).is_unused
    assert not facts_of(utl, restored).is_unused


@pytest.mark.parametrize("parts", ["record", "database", "log", "log database"])
def test_the_end_is_unknown_only_if_neither_log_nor_database_shows_it(utl, data, parts):
    if "record" in parts:
        replace_in(data / DATABASE, b"first value", b"FIRST VALUE")
    if "log" in parts:
        replace_in(segment(data), b"first value", b"FIRST VALUE")
    if "database" in parts:
        (data / DATABASE).unlink()
    facts = facts_of(utl, data)
    assert facts.damage
    assert (facts.is_end_unknown, facts.has_disagreement) == (parts == "log database", False)
    assert facts.revision == (None if "database" in parts else 3)
    assert facts.unbroken_from == (0 if "log" in parts else 1)


def test_a_database_that_is_ahead_of_its_log_adds_its_last_entry(stopped, utl, data):
    shutil.copy(segment(stopped.unused), segment(data))
    facts = facts_of(utl, data)
    assert (facts.committed, facts.last_term) == (stopped.last.Index, stopped.last.Term)


def test_a_member_that_only_the_log_has_is_damage_only_if_the_log_has_lost_its_end(stopped, utl, data):
    record = json.dumps({"id": 7, "peerURLs": [f"http://127.0.0.1:{free_ports(1)[0]}"]})
    addition = raft_pb2.ConfChange(id=1, node_id=7, context=record.encode())
    entry = Entry(
        stopped.last.Term, stopped.last.Index + 1, EntryType.CONF_CHANGE, addition.SerializeToString()
    )
    log, _ = wal.Log.open(data / "member/wal", wal.SnapshotRecord())
    state = codec.encode_hard_state(HardState(entry.term, 0, entry.index))
    log.append([(entry.index, codec.encode_entry(entry))], state, sync=True)
    log.close()
    shrink_log(data)
    facts = facts_of(utl, data)
    assert (7 in facts.members, facts.damage) == (True, "")
    before_forcing = segment(data).read_bytes()
    salvaging.serve(data, force_new_cluster=True)
    segment(data).write_bytes(before_forcing)
    facts = facts_of(utl, data)
    assert facts.is_end_unknown
    assert "may have removed members" in facts.damage


def test_a_log_that_is_ahead_of_its_database_gives_the_commit_index(stopped, utl, data):
    extend_log(data, [b""])
    shutil.copy(stopped.unused / DATABASE, data / DATABASE)
    facts = facts_of(utl, data)
    commit = read_member(resolve_layout(str(data), "")).hard_state.commit
    assert (facts.committed, facts.revision, facts.pending_writes) == (commit, 1, 2)


def test_an_entry_that_cannot_be_decoded_counts_as_a_write_of_its_term():
    entry = raft_pb2.Entry(Term=3, Index=8, Type=EntryType.CONF_CHANGE, Data=b"\xff")
    assert fingerprints([entry]) == {8: Fingerprint(3, is_write=True)}


def test_facts_of_a_snapshot(utl, snapshot):
    assert facts_of(utl, snapshot) == Facts(snapshot, SourceKind.SNAPSHOT, 301, is_verified=True)
    assert not facts_of(utl, snapshot, "--skip-hash-check").is_verified


def test_facts_of_an_archive(utl, archive):
    entries = {entry.index: Fingerprint.of(entry) for entry in archive.history.entries(6, 9)}
    assert facts_of(utl, archive.url) == Facts(
        archive.url,
        SourceKind.ARCHIVE,
        revision=7,
        cluster_id=archive.history.timeline.cluster_id,
        timeline=TIMELINE_ID,
        entries={5: Fingerprint(2), **entries},
        committed=9,
    )


def test_a_dry_run_checks_that_the_archive_has_the_moment(utl, archive):
    assert utl.run("recover", archive.url, "--revision=7", "--dry-run").code == 0
    done = utl.run("recover", archive.url, "--revision=8", "--dry-run")
    assert done.code
    assert "revision 8 is not in the archive yet" in done.errors


def test_the_header_of_a_damaged_segment_names_its_last_entry(utl, archive):
    (file,) = archive.path.glob("*/log/[0-9]*")
    file.write_bytes(file.read_bytes()[:-6] + b"damage")
    anchor = Anchor.of(*archive.history.entries(9, 9))
    assert facts_of(utl, archive.url).entries[9] == Fingerprint(2, anchor=anchor.digest)
    file.write_bytes(b"damage")
    facts = facts_of(utl, archive.url)
    assert facts.is_end_unknown
    assert file.name in facts.damage


def test_damage_that_the_restore_finds_is_decided_on_again(utl, archive, snapshot):
    archive.history.segment(10, 400)
    for file in archive.path.glob("*/base/[0-9]*"):
        if file.suffix != ".json":
            file.write_bytes(bytes(file.stat().st_size))
    assert not facts_of(utl, archive.url, snapshot).damage
    assert recover(utl, archive.url, snapshot).fields["code"] == "damaged"
    alone = utl.run("recover", archive.url, "--data-dir=new")
    assert (alone.code, alone.output.count("The choice is")) == (1, 1), "there is nothing else to choose"


def test_an_unknown_revision_needs_a_bump_unless_its_history_is_the_chosen_one(utl, data, restored):
    (restored / DATABASE).unlink()
    (restored / "member/wal/history").write_bytes(encode_id(HISTORY_ID + 1))
    words = ("data", "restored", "--choose=data")
    assert "Pass a --bump-revision" in utl.run("recover", *words, "--data-dir=new").errors
    (restored / "member/wal/history").write_bytes(encode_id(HISTORY_ID))
    assert "--choose names it" in recover(utl, *words).fields["reason"]


def test_replaced_entries_do_not_count_as_committed(tmp_path):
    def write(term, indexes, commit):
        entries = [(one, codec.encode_entry(Entry(term, one, EntryType.NORMAL, b""))) for one in indexes]
        log.append(entries, codec.encode_hard_state(HardState(term, 0, commit)), sync=True)

    layout = resolve_layout(str(tmp_path), str(tmp_path / "wal"))
    log = wal.Log.create(layout.wal_dir, b"")
    write(2, range(1, 7), 1)
    write(3, range(2, 5), 2)
    log.append_snapshot_record(wal.SnapshotRecord(8, 4, b""))
    write(4, range(9, 11), 8)
    log.append_snapshot_record(wal.SnapshotRecord(10, 4, b""))
    log.close()
    terms = {index: one.term for index, one in read_committed(layout, set(range(1, 11))).items()}
    assert terms == {1: 2, 2: 3, 8: 4, 9: 4, 10: 4}


def test_segments_before_the_compared_entries_are_not_read(tmp_path):
    layout = resolve_layout(str(tmp_path), str(tmp_path / "wal"))
    log = wal.Log.create(layout.wal_dir, b"", segment_bytes=4096)
    for index in range(1, 5):
        entry = Entry(2, index, data=put(b"key %d" % index, bytes(5000)))
        log.append(
            [(index, codec.encode_entry(entry))], codec.encode_hard_state(HardState(2, 0, index)), sync=True
        )
    log.close()
    (old,) = (path for path in layout.wal_dir.glob("*.wal") if b"key 1" in path.read_bytes())
    replace_in(old, b"key 1", b"KEY 1")
    assert list(read_committed(layout, {3, 4})) == [3, 4]


def test_a_database_before_the_raft_snapshot_is_damage_unless_a_newer_one_was_received(stopped, utl, data):
    layout = resolve_layout(str(data), "")
    last = stopped.last
    add_raft_snapshot(layout, last)
    intact = facts_of(utl, data)
    assert (intact.damage, intact.revision) == ("", 3)
    received = ReceivedDatabases(layout.snap_dir).path(last.Index)
    layout.backend.rename(received)
    shutil.copy(stopped.unused / DATABASE, layout.backend)
    assert facts_of(utl, data) == intact
    received.unlink()
    assert "older than the raft snapshot" in facts_of(utl, data).damage


def test_a_member_that_neither_log_nor_database_names_needs_both_a_name_and_urls(utl, data):
    name = recover(utl, data).fields["name"]
    segment(data).unlink()
    assert recover(utl, data, "--allow-missing-log").fields["name"] == name
    shutil.rmtree(utl.directory / "new")
    salvaging.zero_pages(data, "members")
    for flag in ("--name=new", "--initial-advertise-peer-urls=http://127.0.0.1:1"):
        done = utl.run("recover", data, flag, "--allow-missing-log", "--data-dir=new")
        assert "does not name its member" in done.errors


def test_an_intact_source_has_null_as_its_damage(utl, snapshot):
    assert recover(utl, snapshot).fields["sources"][0]["damage"] is None


def test_damage_in_an_old_segment_leaves_the_log_after_the_raft_snapshot_usable(stopped, utl, data):
    layout = resolve_layout(str(data), "")
    old = segment(data)
    log, _ = wal.Log.open(layout.wal_dir, wal.SnapshotRecord(), segment_bytes=4096)
    for index, size in enumerate([5000, 0, 0], stopped.last.Index + 1):
        entry = Entry(stopped.last.Term, index, data=put(b"c", bytes(size)))
        log.append([(index, codec.encode_entry(entry))], None, sync=True)
    log.close()
    last = read_member(layout).entries[-1]
    add_raft_snapshot(layout, last)
    layout.backend.unlink()
    assert facts_of(utl, data).unbroken_from == 1
    replace_in(old, b"first value", b"FIRST VALUE")
    assert facts_of(utl, data).unbroken_from == last.Index + 1


def test_a_torn_end_of_the_log_is_reported(utl, data):
    extend_log(data, [put(b"c", b"torn value")])
    os.truncate(segment(data), segment(data).read_bytes().index(b"torn value"))
    assert "the log ends in an unreadable record" in utl.run_ok("recover", data, "--data-dir=new")


def test_an_archive_with_a_gap_is_unbroken_after_it(utl, archive):
    archive.history.log(12, 15, step=2)
    facts = facts_of(utl, archive.url)
    assert (facts.unbroken_from, facts.is_verified) == (12, True)


def snapshot_and_lose_database(data):
    """Return a snapshot whose newest records are all in the member's log."""
    path = data.parent / "saved"
    without_effect = Request(ID=1, Method="PUT", Path="/0/unknown").SerializeToString()
    salvaging.apply(data, [without_effect, *(put(b"%d" % n, b"") for n in range(10))], snapshot=path)
    shrink_log(data)
    (data / DATABASE).unlink()
    return path


def test_a_snapshot_names_its_last_entry_and_the_log_that_continues_it(stopped, utl, data):
    facts = facts_of(utl, snapshot_and_lose_database(data), "data")
    last = read_member(resolve_layout(str(data), "")).entries[-1]
    assert stopped.last.Index + 10 < facts.committed <= last.Index
    assert facts.entries == {facts.committed: Fingerprint(last.Term)}
    assert (facts.members, facts.continued_by) == ({stopped.identity.member_id}, {"data"})


def test_the_log_of_a_restore_continues_no_snapshot_because_both_lack_the_v2_keys(utl, restored):
    assert preview(utl, snapshot_and_lose_database(restored), restored)["code"] == "damaged"


def test_the_text_of_a_doubt_says_what_each_choice_gives_up(utl, data):
    extend_log(copy(data, utl.directory / "other"), [put(b"c", b"")])
    extend_log(data, [put(b"d", b"")])
    assert "gives up up to 1 write of other" in utl.run("recover", "data", "other", "--dry-run").output


def test_an_unknown_revision_of_another_member_needs_a_bump(utl, data, restored):
    (restored / DATABASE).unlink()
    (restored / "member/wal/history").write_bytes(encode_id(HISTORY_ID + 1))
    flags = ("--data-dir=data", "--in-place", "--skip-peer-check", "--other-member=restored")
    assert "Pass a --bump-revision" in utl.run("recover", "data", *flags).errors


def test_a_choice_warns_only_about_a_log_with_other_writes(utl, data):
    extend_log(copy(data, utl.directory / "longer"), [put(b"c", b"")])
    assert preview(utl, "data", "longer", "--choose=longer")["warnings"] == []
    (warning,) = preview(utl, "data", "longer", "--choose=data")["warnings"]
    assert warning.startswith("longer may be ahead of the choice")


def test_a_salvage_with_losses_is_refused_with_that_reason(utl, data):
    salvaging.apply(data, [put(b"a", b"newer value"), put(b"c", b"")])
    segment(data).unlink()
    replace_in(data / DATABASE, b"newer value", b"NEWER VALUE")
    assert "salvaging it loses data" in recover(utl, data, "--allow-missing-log").fields["reason"]
    chosen = recover(utl, data, "--allow-missing-log", f"--choose={data}")
    assert chosen.fields["left_out_writes"] == {str(data): None}


def test_a_small_bump_stays_above_the_revisions_that_a_salvage_has_used(utl, data):
    old = salvaging.apply(data, [put(b"a", b"newer value"), put(b"c", b"")])
    segment(data).unlink()
    replace_in(data / DATABASE, b"newer value", b"NEWER VALUE")
    fields = recover(utl, data, f"--choose={data}", "--allow-missing-log", "--bump-revision=1").fields
    new = salvaging.serve(utl.directory / "new")
    assert fields["new_revision"] == new.revision > new.keys[b"a"].mod_revision > old.revision


def test_the_start_command_overrides_the_wal_dir_of_the_old_log(utl, data):
    (data / "member/wal").rename(utl.directory / "log")
    assert "--wal-dir=new/member/wal" in utl.run_ok("recover", data, "--from-wal-dir=log", "--data-dir=new")


@pytest.mark.parametrize("key", [b"own", b"other"])
def test_the_members_of_an_archive_are_read_unless_a_directory_has_its_whole_log(stopped, utl, data, key):
    archive = archive_of(stopped, utl, put(key, b""), b"")
    extend_log(data, [put(b"own", b""), b""])
    flags = ("--choose=data", "--data-dir=data", "--in-place", "--skip-peer-check")
    warnings = " ".join(preview(utl, "data", archive.url, *flags)["warnings"])
    assert (f"timeline {TIMELINE_ID} may not be fenced" in warnings) == (key == b"other")


def recorded_log_of(utl, data, url, *words):
    """Recover `data` in place, and return what its record keeps of the archive's log."""
    output = utl.run_ok("recover", *words, url, *IN_PLACE, "--skip-peer-check", "-w", "json")
    cluster_id = int(json.loads(output)["cluster_id"], 16)
    return read_notes(data / "member/wal", cluster_id).record.logs[-1]


@pytest.mark.parametrize("is_related", [True, False])
def test_an_archive_gets_the_history_id_only_of_a_related_directory(stopped, utl, data, is_related):
    url = archive_of(stopped, utl).url if is_related else unrelated_archive_of(stopped, utl)
    log = recorded_log_of(utl, data, url, "data", "--choose=data")
    assert log.history.history_id == (HISTORY_ID if is_related else 0)


def test_an_archive_does_not_get_the_history_id_of_another_cluster_with_its_requests(stopped, utl, data):
    identified = ArchiveSource.identified
    with patch.object(ArchiveSource, "identified", autospec=True, side_effect=identified) as spy:
        recorded_log_of(utl, data, archive_of(stopped, utl).url, "data")
    source, (directory, *_) = spy.call_args.args
    assert source.identified([directory]).history_id == HISTORY_ID
    assert source.identified([replace(directory, cluster_id=1)]).history_id == 0


def test_data_that_was_set_aside_is_left_out_also_if_the_choice_has_a_higher_revision(utl, data, snapshot):
    utl.run_ok("recover", "--data-dir=data", "--set-aside")
    fields = preview(
        utl, snapshot, *IN_PLACE, "--skip-peer-check", "--initial-cluster=default=http://localhost:2380"
    )
    assert list(fields["left_out_writes"].values()) == [2]


def test_the_record_of_a_restored_archive_has_its_last_members(stopped, utl, data):
    url = (utl.directory / "archive").as_uri()
    history = History(open_store(url), start={"cluster_id": stopped.identity.cluster_id})
    member_id = stopped.identity.member_id
    member = {"id": member_id, "name": "m", "peerURLs": ["http://127.0.0.1:1"]}
    buckets = {
        b"meta": lambda: [(b"consistent_index", (1).to_bytes(8, "big"))],
        b"members": lambda: [(b"%x" % member_id, json.dumps(member).encode())],
    }
    write_snapshot(file := io.BytesIO(), {b"key": list, **buckets})
    history.base(1, content=[file.getvalue()])
    assert recorded_log_of(utl, data, url).members == {member_id}


def test_the_new_timeline_branches_at_the_last_request_that_the_archive_shares(stopped, utl, data):
    archive = archive_of(stopped, utl, put(b"shared", b""), put(b"other", b""))
    extend_log(data, [put(b"shared", b""), put(b"own", b"")])
    with patch.object(recovery, "write_new_member", wraps=recovery.write_new_member) as write:
        recover(utl, "data", archive.url, "--choose=data")
    notes = dict(write.call_args.args[0].backup_notes)
    assert notes[ORIGIN_KEY] == Origin(TIMELINE_ID, stopped.last.Index + 1).encode()


@pytest.mark.parametrize("place", ["log", "base"])
def test_a_write_of_the_parent_timeline_needs_a_choice_unless_a_directory_has_it(stopped, utl, data, place):
    write = put(b"late", b"")
    archive = archive_of(stopped, utl, *[write] * (place == "log"))
    if place == "base":
        add_base(archive.history, Entry(stopped.last.Term, stopped.last.Index + 1, data=write))
    add_child(archive, stopped.last)
    fields = preview(utl, archive.url)
    assert f"timeline {TIMELINE_ID} may have acknowledged writes" in fields["reason"]
    assert fields["recommended"] == f"{archive.url} --timeline={TIMELINE_ID}"
    other_request = encode_request("put", PutRequest(key=b"late").SerializeToString(), 2, "", 0)
    extend_log(copy(data, utl.directory / "other"), [other_request])
    assert preview(utl, "other", archive.url)["code"] == "timeline"
    extend_log(data, [write])
    assert preview(utl, data, archive.url)["reason"].endswith("only other timelines have are left out")


def test_a_later_base_of_the_parent_that_names_no_request_may_have_writes(stopped, utl):
    archive = archive_of(stopped, utl)
    add_child(archive, stopped.last)
    assert preview(utl, archive.url)["chosen"] == archive.url
    archive.history.base(stopped.last.Index + 1)
    assert preview(utl, archive.url)["code"] == "timeline"


def test_a_restored_child_whose_base_cannot_be_read_may_have_writes(stopped, utl, data):
    archive = archive_of(stopped, utl)
    add_child(archive, stopped.last, cluster_id=1)
    assert f"timeline {CHILD_ID} may have acknowledged writes" in preview(utl, data, archive.url)["reason"]


def test_the_latest_timeline_is_used_on_request_although_a_directory_has_another(stopped, utl, data):
    archive = archive_of(stopped, utl)
    add_child(archive, stopped.last, cluster_id=1)
    fields = preview(utl, data, archive.url, "--timeline=latest", f"--choose={archive.url}")
    assert (fields["chosen"], fields["left_out_timelines"]) == (archive.url, {archive.url: [TIMELINE_ID]})


def test_the_doubt_between_unrelated_timelines_is_explained(utl, archive):
    History(archive.history.store, CHILD_ID).base(5)
    assert "the latest timeline continues no other one" in preview(utl, archive.url)["reason"]
    assert "several timelines have that moment" in preview(utl, archive.url, "--revision=5")["reason"]
