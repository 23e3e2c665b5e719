"""The catalog says what an archive can restore, and chooses the files. Pruning keeps what it promises."""

from dataclasses import replace
from itertools import pairwise

import pytest

from etcdpy.operations.backup import catalog as catalog_module
from etcdpy.operations.backup import names
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog, time_text
from etcdpy.operations.backup.documents import encode_document
from etcdpy.operations.backup.errors import DamagedError, MissingError, NotRestorableError, StoreError
from etcdpy.operations.backup.format import Gap, Mark
from etcdpy.operations.backup.retention import Retention, prune
from etcdpy.operations.backup.store import open_store
from tests.operations.backup.archives import SECOND, History, back_to, base_state, ranges, read_moment
from tests.simulation.memory_store import MemoryStore
from tests.support.backups import write_base
from tests.support.tiers import sized

pytestmark = pytest.mark.land

OTHER_ID = "00000000000000bb"


@pytest.fixture(params=["all headers", "bisection"])
def history(request, monkeypatch):
    """Bases at 5, 35 and 80, and the log from 6 to 55 and from 81 to 100."""
    if request.param == "bisection":
        monkeypatch.setattr(catalog_module, "CHECKED_LOCAL_MAX", 0)
    return with_gap(History())


def with_gap(history):
    history.base(5)
    history.log(6, 55)
    history.base(35)
    history.base(80, Gap(55, "the store was down"))
    history.log(81, 100)
    return history


def test_spans_end_at_a_gap_and_say_why(history):
    catalog = history.catalog()
    assert ranges(catalog) == [(5, 55), (80, 100)]
    assert [span.end_reason for span in catalog.spans()] == ["a gap: the store was down", ""]


@pytest.mark.release
def test_each_revision_and_time_is_chosen_or_refused(history):
    catalog = history.catalog()
    for number in range(1, 101):
        moments = [{"revision": number}, {"time_ns": number * SECOND}]
        if number < 5 or 55 < number < 80:
            for moment in moments:
                with pytest.raises(
                    NotRestorableError, match="oldest" if number < 5 else "in a gap"
                ) as caught:
                    catalog.choose(**moment)
                assert "revisions 5 to 55 (1970-01-01T00:00:05.000Z to" in str(caught.value)
            continue
        base = max(index for index in (5, 35, 80) if index <= number)
        assert read_moment(catalog, **moments[1]) == (base, history.entries(base + 1, number))
        found, entries = read_moment(catalog, **moments[0])
        assert (found, entries[: number - base]) == (base, history.entries(base + 1, number))


def test_moments_between_marks_and_behind_the_end(history):
    catalog = history.catalog()
    assert catalog.choose(time_ns=15 * SECOND + 1).revision == 15
    assert not catalog.choose(time_ns=15 * SECOND + 1).is_after_end
    with pytest.raises(NotRestorableError, match="in a gap"):
        catalog.choose(time_ns=55 * SECOND + 1)
    late, newest = catalog.choose(time_ns=500 * SECOND), catalog.choose()
    assert (late.revision, late.is_after_end, newest.revision, newest.is_after_end) == (100, True, 100, False)
    with pytest.raises(NotRestorableError, match="revision 101 is not in the archive yet"):
        catalog.choose(revision=101)


def test_a_printed_time_selects_its_mark():
    assert time_text(SECOND + 1) == "1970-01-01T00:00:01.001Z"


def test_a_clock_that_is_set_back_keeps_the_order():
    history = History()
    history.base(5)
    history.segment(6, 10)
    assert history.segment(11, 12, [Mark(12, 12, 3 * SECOND)]).marks[0].time_ns == 10 * SECOND
    assert history.catalog().choose(time_ns=7 * SECOND).revision == 7


@pytest.mark.release
@pytest.mark.parametrize("damage", ["missing", "header", "body", "foreign"])
@pytest.mark.parametrize("first", [6, 16, 46, 81])
def test_no_moment_behind_a_damaged_segment_is_restored(history, damage, first):
    name, files = names.segment_name(history.id, first), history.store.contents
    if damage == "missing":
        del files[name]
    elif damage == "foreign":
        other = with_gap(History(salt=b"other"))
        name = names.segment_name(history.id, first + 10 * (first in (6, 81)))  # only these have a link
        first = int(name[-20:])
        files[name] = other.store.contents[name]
    else:
        files[name] = files[name][: 20 if damage == "header" else -1]
    end = next(index for index in (34, 55, 100) if index > first)
    catalog = history.catalog()
    with pytest.raises((DamagedError, NotRestorableError), match=name) as caught:
        read_moment(catalog, revision=end)
    if isinstance(caught.value, DamagedError):
        catalog.exclude(caught.value)
    with pytest.raises(NotRestorableError, match=f"to {first - 1} .*then {name}"):
        catalog.choose(revision=end)
    assert catalog.choose(time_ns=(first - 1) * SECOND).revision == first - 1


@pytest.mark.parametrize("file", ["last segment", "last base"])
def test_the_newest_state_is_not_replaced_by_an_older_one(history, file):
    name = history.base(120, Gap(100, "down")).name if file == "last base" else history.segment(101, 102).name
    history.store.contents[name] = b""
    with pytest.raises(NotRestorableError, match=f"(?s)the newest state .*80 to 100.*{name} is empty"):
        history.catalog().choose()


def test_an_older_base_replaces_a_damaged_one(history):
    catalog = history.catalog()
    base = catalog.bases[1]
    del history.store.contents[base.name_of(base.snapshot)]
    with pytest.raises(MissingError) as caught:
        read_moment(catalog, revision=55)
    catalog.exclude(caught.value)
    assert read_moment(catalog, revision=55) == (5, history.entries(6, 55))


def test_the_bases_replace_a_lost_timeline_file(history):
    del history.store.contents[names.timeline_name(history.id)]
    catalog = Catalog(history.archive).choose_timeline()
    assert (catalog.timeline.cluster_id, catalog.choose().revision) == (0xC1, 100)
    assert "timeline.json is missing" in catalog.describe()


def test_segments_that_overlap_behind_a_gap_are_read_once(history):
    history.segment(56, 85)  # another member still had these entries
    history.segment(86, 100)
    history.segment(101, 110)
    catalog = history.catalog()
    assert ranges(catalog) == [(5, 110)]
    assert [one for _, batch in catalog.log.entries(5, 110) for one in batch] == history.entries(6, 110)
    assert read_moment(catalog) == (80, history.entries(81, 110))


def test_a_hole_is_reported_by_the_name_of_its_first_entry():
    history = History()
    history.base(5)
    history.log(6, 25)
    history.log(36, 45)
    catalog, name = history.catalog(), names.segment_name(history.id, 26)
    with pytest.raises(MissingError, match=name):
        catalog.log.segment_with(26)
    with pytest.raises(NotRestorableError, match=name):
        catalog.choose(revision=40)


def test_a_link_to_a_segment_that_the_store_does_not_deliver_is_no_damage():
    history = History()
    history.base(5)
    history.log(6, 35)
    history.base(45, Gap(35, "compacted"))
    history.log(46, 80, 5)
    long_segment = history.segment(36, 80)
    history.segment(81, 90)

    def fail(operation, name):
        if (operation, name) == ("read", long_segment.name):
            raise StoreError("timed out")

    history.store.before = fail
    with pytest.raises(StoreError, match="timed out"):
        list(history.catalog().log.entries(45, 90))


def test_segments_before_the_oldest_base_need_no_link():
    """A slow member may upload pruned entries again, in segments with other boundaries."""
    history, slow = History(), History()
    history.base(30)
    history.log(6, 35)
    slow.segment(11, 15)
    replaced = slow.segment(16, 25)
    history.store.contents[replaced.name] = slow.store.contents[replaced.name]
    entries = [entry for _, batch in history.catalog().log.entries(5, 35) for entry in batch]
    assert entries == history.entries(6, 35)


def test_an_exact_time_has_no_warnings(history):
    assert list(history.catalog().choose(time_ns=20 * SECOND).time_warnings()) == []


@pytest.mark.parametrize("first", [41, 48, 55])
def test_overlapping_segments_of_another_history_are_refused(first):
    history, other = History(), History(salt=b"other")
    history.base(5)
    history.segment(6, 45)
    history.segment(46, 55)
    other.segment(first, 60)
    history.store.contents |= other.store.contents
    with pytest.raises(DamagedError, match="different histories"):
        read_moment(history.catalog())


@pytest.mark.parametrize("has_later_base", [True, False])
def test_two_clusters_under_one_id_of_release_0_1_get_a_warning(has_later_base):
    """A copy of the archive still has the files of the first cluster, whose timeline was deleted."""
    old = History(timeline_id=names.derived_id(0xC1, 1))
    old.base(5)
    old.log(6, 55)
    if has_later_base:
        old.base(35)
    assert "may mix" not in old.catalog().describe()
    new = History(timeline_id=old.id, salt=b"new")
    write_base(new.archive, new.timeline, replace(base_state(5), time_ns=1000 * SECOND), [b"new"])
    old.store.contents |= new.store.contents
    assert "may mix two clusters" in old.catalog().describe()


def test_the_size_of_the_segment_around_the_newest_base_is_checked(history):
    history.base(95)
    name = names.segment_name(history.id, 91)
    history.store.contents[name] = history.store.contents[name][:-1]
    (catalog := history.catalog()).check_sizes()
    assert "is truncated" in catalog.describe()
    assert ranges(catalog)[-1] == (95, 95)


def test_several_timelines_demand_a_choice_unless_they_are_empty(history):
    stray = History(history.store, OTHER_ID)
    history.store.contents |= {"notes/todo": b"", f"{history.id}/log/README": b"", "probe": b""}
    assert Catalog(history.archive).choose_timeline().id == history.id
    stray.base(700)
    catalog = Catalog(history.archive)
    with pytest.raises(NotRestorableError, match=r"(?s)--timeline.*80 to 100.*700 to 700"):
        catalog.choose_timeline()
    with pytest.raises(NotRestorableError, match="has no timeline 'cc'"):
        catalog.choose_timeline("cc")
    assert (catalog.choose_timeline(history.id).choose().revision, catalog.highest_revision()) == (100, 700)


def test_an_empty_place_and_a_url_that_is_too_long_are_named(tmp_path):
    with pytest.raises(NotRestorableError, match=f"there is no archive at {tmp_path}/none$"):
        Catalog(Archive(open_store(f"{tmp_path}/none"))).choose_timeline()
    history = with_gap(History(open_store(str(tmp_path))))
    with pytest.raises(NotRestorableError, match="give the folder above it"):
        Catalog(Archive(open_store(f"{tmp_path}/{history.id}"))).choose_timeline()


def test_a_long_log_is_listed_and_chosen_from_with_few_reads(monkeypatch):
    monkeypatch.setattr(catalog_module, "CHECKED_LOCAL_MAX", 0)
    count, history = sized(1_000, 120_000), History()
    for index in range(1, count, count // 7 + 1):
        history.base(index)
    history.log(2, count, 1)
    history.store.counts.clear()
    catalog = history.catalog()
    assert ranges(catalog) == [(1, count)]
    assert catalog.choose(revision=count // 3).revision == count // 3
    assert catalog.choose(time_ns=count // 2 * SECOND).revision == count // 2
    assert history.store.counts["read"] < 160


# ---- pruning


@pytest.mark.parametrize("oldest", [4, 5, 34, 35, 36, 60, 80, 100, 500])
def test_pruning_keeps_each_time_within_the_retention(oldest):
    history = with_gap(History())
    prune(history.archive, history.id, back_to(oldest))
    catalog = history.catalog()
    assert catalog.bases[0].index == max(index for index in (5, 35, 80) if index <= max(oldest, 5))
    for second in [*range(max(oldest, 5), 56), *range(max(oldest, 80), 101), 500]:
        base, entries = read_moment(catalog, time_ns=second * SECOND)
        assert base + len(entries) == min(second, 100)


def test_pruning_under_a_folder_deletes_only_its_own_old_files(tmp_path):
    root = tmp_path / "clusters" / "first one"
    history = with_gap(History(open_store(root.as_uri())))
    with_gap(History(history.store, OTHER_ID))
    folder = root / history.id
    kept = ["log/README", f"log/{6:020}.bak", "base/notes.json", f"base/{90:020}-{1:016}"]
    left_by_crashes = [f"log/{6:020}.tmp-{1:016}", f"base/{7:020}-{1:016}", f"base/{7:020}.json.tmp-{1:016}"]
    for name in kept + left_by_crashes:
        (folder / name).touch()
    assert prune(history.archive, history.id, back_to(90)) == 2 * 2 + 4 + len(left_by_crashes)
    assert all((folder / name).exists() for name in kept)
    assert [ranges(one) for one in Catalog(history.archive).timelines] == [[(80, 100)], [(5, 55), (80, 100)]]
    assert prune(history.archive, history.id, back_to(90)) == 0


@pytest.mark.parametrize(
    ("now", "later_bases", "first"),
    [(105, [], 20), (10**6, [], 30), (10**6, [10**6], 30), (10**6 + 10, [10**6], 40), (105, [10**6], 20)],
    ids=["right", "ahead", "ahead with a base", "a day later", "right again"],
)
def test_a_clock_that_is_ahead_prunes_nothing_within_the_retention(now, later_bases, first):
    """A day has ten seconds here. The real time is 105, or 115 a day later."""
    history = History()
    for second in [*range(10, 101, 10), *later_bases]:
        history.base(second)
    prune(history.archive, history.id, Retention(now * SECOND, 70 * SECOND, 10 * SECOND))
    assert history.catalog().bases[0].index == first


@pytest.mark.parametrize("length", [3, 20])
def test_a_clock_that_is_ahead_keeps_the_retention_of_frequent_bases(length):
    history = History()
    for second in range(50, 101):
        history.base(second)
    prune(history.archive, history.id, Retention(10**6 * SECOND, length * SECOND, 10 * SECOND))
    assert history.catalog().bases[0].index == 100 - length


def test_a_base_from_a_clock_that_is_behind_does_not_replace_those_within_the_retention():
    history = History()
    history.base(10)
    history.base(100)
    write_base(history.archive, history.timeline, replace(base_state(101), time_ns=0), [b"snapshot"])
    assert prune(history.archive, history.id, back_to(50)) == 0


def test_nothing_is_pruned_for_a_damaged_base():
    history = with_gap(History())
    base = history.catalog().bases[1]
    history.store.contents[base.name_of(base.snapshot)] += b"x"
    with pytest.raises(DamagedError):
        prune(history.archive, history.id, back_to(40))
    assert history.store.counts["delete"] == 0


@pytest.mark.parametrize("deletions", range(8))
def test_interrupted_pruning_leaves_what_is_listed_restorable(deletions):
    history = with_gap(History())
    failing = MemoryStore(history.store.contents)

    def fail(operation, _name):
        if operation == "delete" and failing.counts["delete"] > deletions:
            raise StoreError("down")

    failing.before = fail
    with pytest.raises(StoreError):
        prune(Archive(failing), history.id, back_to(90))
    catalog = history.catalog()
    for span in catalog.spans():
        for mark in (span.first, span.last):
            read_moment(catalog, revision=mark.revision)
    assert not catalog.problems
    assert prune(history.archive, history.id, back_to(90)) == 8 - deletions


def test_segments_that_a_slow_member_uploads_again_after_pruning_damage_nothing():
    history = History()
    history.base(5)
    history.log(6, 45)
    history.base(30)
    assert prune(history.archive, history.id, back_to(40))
    history.log(6, 25, step=5)
    catalog = history.catalog()
    catalog.check_headers()
    assert (catalog.problems, ranges(catalog)) == ({}, [(30, 45)])


@pytest.mark.parametrize("is_concurrent", [False, True])
@pytest.mark.parametrize("other_ends", [(50,), (53,), (50, 53)], ids=str)
def test_pruning_keeps_an_overlapping_segment_that_ends_later(other_ends, is_concurrent):
    """One member has continued after a gap, and a slower one has uploaded all entries."""
    history = History()
    history.base(5)
    history.log(6, 35)
    history.base(45, Gap(35, "compacted"))
    for after, last in pairwise((45, *other_ends)):
        history.segment(after + 1, last)
    history.base(50)
    pruning = MemoryStore(history.store.contents)

    def upload(operation, _name):
        if operation == "delete" and pruning.counts["delete"] == 1:
            history.segment(36, 60)

    if is_concurrent:
        pruning.before = upload
    else:
        history.segment(36, 60)
    assert prune(Archive(pruning), history.id, back_to(55))
    assert read_moment(history.catalog()) == (50, history.entries(51, 60))


def test_pruning_keeps_the_overlapping_segment_that_the_log_continues():
    history = History()
    history.base(5)
    history.log(6, 35)
    history.base(45, Gap(35, "compacted"))
    history.segment(46, 50)
    history.segment(36, 50)
    history.segment(51, 60)
    history.base(50)
    assert prune(history.archive, history.id, back_to(55))
    assert ranges(history.catalog()) == [(50, 60)]


def test_equal_times_of_release_0_1_show_that_its_clock_went_back():
    history = History()
    history.base(5)
    history.segment(6, 6, [Mark(6, 6, 500 * SECOND)])
    header = history.segment(7, 9)
    old = replace(header, uncertain_times=())
    data = history.store.contents[header.name]
    history.store.contents[header.name] = encode_document(old) + data.partition(b"\n")[2]
    assert "is not certain" in "".join(history.catalog().choose(time_ns=8 * SECOND).time_warnings())
