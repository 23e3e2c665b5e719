"""The snapshots of a view equal a plain dictionary, and stay as they are."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.client.view.snapshot import Entry, differences, next_snapshot, snapshot_of
from tests.support.tiers import examples

pytestmark = pytest.mark.land

KEYS = [b"%02d" % number for number in range(20)]
TRANSACTIONS = st.lists(st.dictionaries(st.sampled_from(KEYS), st.sampled_from(["put", "delete", "invalid"])))


def new_entry(key, kind, revision):
    if kind == "delete":
        return None
    is_valid = kind == "put"
    error = None if is_valid else ValueError()
    return Entry(key, key, revision, b"%d" % revision, revision, is_valid, error, is_listed=is_valid)


def replayed(entries, transitions):
    entries = dict(entries)
    for old, new, _ in transitions:
        assert entries.pop((old or new).key, None) is old
        if new is not None:
            entries[new.key] = new
    return entries


@settings(max_examples=examples(100), deadline=None)
@given(TRANSACTIONS)
def test_snapshots_equal_a_dictionary(transactions):
    model = {key: new_entry(key, "put", 1) for key in KEYS[::2]}
    history = [(snapshot_of(1, dict(model)), model)]
    for revision, transaction in enumerate(transactions, 2):
        writes = [(key, new_entry(key, kind, revision), revision) for key, kind in transaction.items()]
        snapshot, transitions = next_snapshot(history[-1][0], revision, writes)
        model = {key: one for key, one in (model | {key: one for key, one, _ in writes}).items() if one}
        assert replayed(history[-1][1], transitions) == model
        history.append((snapshot, model))
    for snapshot, model in history:
        values = {key: one.value for key, one in sorted(model.items()) if one.error is None}
        assert (list(snapshot.items()), len(snapshot)) == (list(values.items()), len(values))
        assert [key for key in KEYS if key in snapshot] == list(values)
        assert snapshot.errors.keys() == model.keys() - values.keys()
        assert replayed(history[0][1], differences(history[0][0], snapshot)) == model
