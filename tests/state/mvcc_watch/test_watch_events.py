"""Events are encoded byte for byte as by protobuf."""

from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.proto.kv_pb2 import Event, KeyValue
from etcdpy.proto.rpc_pb2 import WatchResponse
from etcdpy.state.mvcc.records import Event as Change
from etcdpy.state.mvcc.records import EventType
from etcdpy.state.mvcc.watch.events import (
    PART_BYTES_MAX,
    EncodedEvents,
    EventEncoder,
    encode_event,
    join_fields,
)
from tests.support.tiers import examples

values = st.binary(max_size=3) | st.sampled_from(
    [bytes(100), bytes(127), bytes(128), bytes(16_400), bytes(2_100_000)]
)


@settings(derandomize=True, deadline=None, max_examples=examples(100))
@given(values, st.none() | values, st.sampled_from(EventType), st.integers(2, 2**62))
def test_event_is_encoded_as_by_protobuf(
    value: bytes, previous: bytes | None, kind: EventType, revision: int
) -> None:
    stored = KeyValue(key=b"key", value=value, version=3, mod_revision=revision)
    shown = KeyValue(key=b"key", mod_revision=revision) if kind is EventType.DELETE else stored
    event = Event(type=kind, kv=shown)
    before = None
    if previous is not None:
        event.prev_kv.CopyFrom(KeyValue(key=b"key", value=previous))
        before = event.prev_kv.SerializeToString()
    change = Change(kind, b"key", stored.SerializeToString(), revision, False, 0, None)
    assert encode_event(change, before) == WatchResponse(events=[event]).SerializeToString()


def test_event_is_encoded_once_in_each_form() -> None:
    asked: list[Change] = []

    def previous(event: Change) -> bytes | None:
        asked.append(event)
        return None

    encoder = EventEncoder(previous)
    change = Change(EventType.PUT, b"k", KeyValue(key=b"k").SerializeToString(), 2, True, 0, None)
    plain = encoder.encode(0, change, False)
    assert asked == []
    assert encoder.encode(0, change, False) is plain
    assert encoder.encode(0, change, True) is encoder.encode(0, change, True)
    assert asked == [change]


def test_fields_of_a_response_are_joined_once() -> None:
    events = EncodedEvents([b"one", b"two"])
    assert events.data == b"onetwo"
    assert events.data is events.data
    assert len(events) == 2


def test_parts_are_filled_up_to_their_limit() -> None:
    sizes = [PART_BYTES_MAX + 1, 1, PART_BYTES_MAX - 1, 1, 2]
    parts = join_fields([bytes(size) for size in sizes])
    assert list(map(len, parts)) == [PART_BYTES_MAX + 1, PART_BYTES_MAX, 3]
    events = EncodedEvents(parts)
    assert (events.largest_part, events.rows) == (parts[0], 9)
    assert events.data is events.largest_part
