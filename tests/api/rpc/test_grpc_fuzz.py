"""The corpus of the gRPC fuzzer, and random programs of the same kind."""

from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.api.rpc.fuzz_grpc import messages_of, run_and_check
from tests.api.rpc.grpc_wire import pack_message
from tests.support.tiers import examples

pytestmark = pytest.mark.land

CORPUS = sorted(Path(__file__).parent.joinpath("corpus").iterdir())
ACTIONS = st.one_of(st.integers(0, 12), st.sampled_from(list(b"pefr")), st.integers(0, 255))


@pytest.mark.parametrize("path", CORPUS, ids=lambda path: path.name[:12])
def test_corpus_keeps_all_invariants(path: Path) -> None:
    run_and_check(path.read_bytes())


@given(st.lists(ACTIONS, max_size=200))
@settings(derandomize=True, max_examples=examples(200), deadline=None)
def test_random_programs_keep_all_invariants(program: list[int]) -> None:
    run_and_check(bytes(program))


def test_corpus_covers_all_kinds_of_events() -> None:
    """A corpus of programs that do nothing would pass as well."""
    runners = [run_and_check(path.read_bytes()) for path in CORPUS]
    records = [one for runner in runners for one in runner.records]
    assert sum(len(one.messages) for one in records) > 20
    assert sum(one.half_closes for one in records) > 3
    assert sum(one.cancels for one in records) > 3
    assert sum(one.has_ended for one in records) > 3
    statuses = {
        response.status
        for runner in runners
        for response in runner.client.responses.values()
        if response.is_ended and response.trailers
    }
    assert {0, 2, 3, 4, 8, 12, 13, 14} <= {code for code, _ in statuses}, statuses
    assert any("pending requests use too much memory" in message for _, message in statuses), statuses


def test_reference_parser_returns_complete_messages() -> None:
    assert messages_of(pack_message(b"a") + pack_message(b"") + pack_message(b"half")[:7], "") == [b"a", b""]
