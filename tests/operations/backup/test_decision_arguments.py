"""The arguments that the catalog passes to its pure decisions, where only rare archives would show them."""

from unittest.mock import ANY, patch

import pytest

from etcdpy.operations.backup import decision
from etcdpy.operations.backup.errors import DamagedError, NotRestorableError
from tests.operations.backup.archives import SECOND, History

pytestmark = pytest.mark.land


@pytest.fixture
def catalog():
    history = History()
    history.base(5)
    history.log(6, 25)
    history.log(36, 45)
    return history.catalog()


def test_a_hole_is_explained_by_its_first_missing_entry(catalog):
    with patch.object(decision, "explain_hole", wraps=decision.explain_hole) as explain:
        with pytest.raises(DamagedError):
            catalog.log.segment_with(26)
        with pytest.raises(NotRestorableError):
            catalog.choose(revision=40)
    assert [(list(call.args[0]), call.args[2]) for call in explain.call_args_list] == [
        (catalog.bases, 26)
    ] * 2


def test_a_broken_link_is_judged_with_the_bases_and_the_undelivered_segments_before_it(catalog):
    with (
        patch.object(decision, "is_same_history", return_value=False) as is_same,
        patch.object(decision, "undelivered_overlap", return_value=None) as overlap,
        pytest.raises(DamagedError, match="different histories"),
    ):
        list(catalog.log.entries(5, 25))
    assert [list(call.args[0]) for call in is_same.call_args_list] == [catalog.bases] * 2
    overlap.assert_called_once_with(tuple(catalog.bases), ANY, 15)


def test_an_exact_time_has_no_warnings(catalog):
    assert list(catalog.choose(time_ns=20 * SECOND).time_warnings()) == []
