"""JSON of members and of the v2 store: the bytes that Go writes, and invalid input."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.state.cluster.member import (
    ChangeContext,
    MalformedMember,
    MemberRecord,
    decode_context,
    decode_member,
    decode_members,
    encode_context,
    encode_member,
    encode_members,
)
from etcdpy.state.cluster.v2_format import (
    ClusterState,
    MalformedStore,
    PublishedAttributes,
    decode_request,
    dump_store,
    load_store,
)
from etcdpy.state.cluster.version import Version
from tests.support.tiers import examples

some = settings(derandomize=True, deadline=None, max_examples=examples(200))
ids = st.integers(min_value=1, max_value=2**64 - 1)
texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=8)
lists = st.lists(texts, max_size=3).map(tuple)
members = st.builds(MemberRecord, ids, lists, texts, lists, st.booleans())
BIG = 2**64 - 1


def test_member_is_encoded_like_in_go() -> None:
    member = MemberRecord(BIG, ("http://a:1",), "<é&>", ("http://b:2",), True)
    assert (
        encode_member(member)
        == (
            f'{{"id":{BIG},"peerURLs":["http://a:1"],"isLearner":true,'
            '"name":"\\u003cé\\u0026\\u003e","clientURLs":["http://b:2"]}'
        ).encode()
    )
    assert encode_member(MemberRecord(1, ("http://a:1",))) == b'{"id":1,"peerURLs":["http://a:1"]}'


def test_change_context_is_encoded_like_in_go() -> None:
    promote = ChangeContext(MemberRecord(7), is_promote=True)
    assert encode_context(promote) == b'{"id":7,"peerURLs":null,"isPromote":true}'
    assert decode_context(encode_context(promote)) == promote
    # 3.4 and 3.5 always write the last key.
    encoded = b'{"id":7,"peerURLs":["http://a:1"],"name":"a","isPromote":false}'
    assert decode_context(encoded) == ChangeContext(MemberRecord(7, ("http://a:1",), "a"))


def test_null_is_a_missing_value() -> None:
    encoded = b'{"id":7,"peerURLs":null,"isLearner":null,"name":null,"clientURLs":null,"isPromote":null}'
    assert decode_context(encoded) == ChangeContext(MemberRecord(7))


def test_array_of_members_is_sorted() -> None:
    encoded = encode_members([MemberRecord(2, ("http://b:1",)), MemberRecord(1, ("http://a:1",))])
    assert encoded == b'[{"id":1,"peerURLs":["http://a:1"]},{"id":2,"peerURLs":["http://b:1"]}]'
    assert [member.id for member in decode_members(encoded + b"\n")] == [1, 2]


@some
@given(members)
def test_encoded_members_are_decoded(member: MemberRecord) -> None:
    assert decode_member(encode_member(member)) == member
    assert decode_context(encode_context(ChangeContext(member))) == ChangeContext(member)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"[]",
        b"{",
        b"\xff",
        b"1" * 5000,
        b"[" * 100_000,
        b'{"id":"1"}',
        b'{"id":-1}',
        b'{"id":18446744073709551616}',
        b'{"id":true}',
        b'{"id":1.0}',
        b'{"id":1,"peerURLs":"x"}',
        b'{"id":1,"peerURLs":[1]}',
        b'{"id":1,"isLearner":1}',
        b'{"id":1,"name":5}',
        b'{"id":1,"clientURLs":{}}',
    ],
)
def test_malformed_members_are_refused(data: bytes) -> None:
    for decode in (decode_member, decode_context, decode_members):
        with pytest.raises(MalformedMember):
            decode(data)


def is_json_object(data):
    try:
        return isinstance(json.loads(data), dict)
    except ValueError:
        return False


@some
@given(st.binary().filter(lambda data: not is_json_object(data)))  # as in Go, every field is optional
def test_invalid_data_is_refused(data: bytes) -> None:
    for decode, error in ((decode_context, MalformedMember), (load_store, MalformedStore)):
        with pytest.raises(error):
            decode(data)


@some
@given(
    st.dictionaries(ids, members, max_size=4).map(
        lambda found: {id_: MemberRecord(id_, *member_rest(member)) for id_, member in found.items()}
    ),
    st.frozensets(ids, max_size=3),
    st.none() | st.builds(Version, st.just(3), st.integers(0, 9)),
)
def test_encoded_stores_are_decoded(
    found: dict[int, MemberRecord], removed: frozenset[int], version: Version | None
) -> None:
    state = ClusterState(found, removed, version)
    assert load_store(dump_store(state)) == state


def member_rest(member: MemberRecord) -> tuple[tuple[str, ...], str, tuple[str, ...], bool]:
    return member.peer_urls, member.name, member.client_urls, member.is_learner


def test_store_dump_has_the_tree_of_etcd() -> None:
    state = ClusterState(
        {0xAB: MemberRecord(0xAB, ("http://a:1",), "a", ("http://a:2",))}, frozenset({1}), Version(3, 6)
    )
    tree = json.loads(dump_store(state))
    assert (tree["CurrentIndex"], tree["CurrentVersion"]) == (1, 2)
    cluster = tree["Root"]["Children"]["0"]["Children"]
    assert list(cluster) == ["members", "removed_members", "version"]
    leaves = cluster["members"]["Children"]["ab"]["Children"]
    assert leaves["raftAttributes"]["Value"] == '{"peerURLs":["http://a:1"]}'
    assert leaves["attributes"]["Value"] == '{"name":"a","clientURLs":["http://a:2"]}'
    assert leaves["attributes"]["Path"] == "/0/members/ab/attributes"
    assert leaves["attributes"]["Children"] is None
    assert cluster["removed_members"]["Children"]["1"]["Value"] == ""
    assert cluster["version"]["Value"] == "3.6.0"
    assert tree["Root"]["Children"]["1"]["Children"] == {}


@pytest.mark.parametrize(
    "store",
    [
        {},
        {"Root": 1},
        {"Root": {"Children": {"0": {"Children": {"members": {"Children": {"zz": {}}}}}}}},
        {"Root": {"Children": {"0": {"Children": {"members": {"Children": {"1": {}}}}}}}},
        {"Root": {"Children": {"0": {"Children": {"version": {"Value": "3"}}}}}},
        {"Root": {"Children": {"0": {"Children": {"version": {}}}}}},
    ],
)
def test_malformed_stores_are_refused(store: object) -> None:
    with pytest.raises(MalformedStore):
        load_store(json.dumps(store).encode())


def test_v2_requests_of_members_are_decoded() -> None:
    published = PublishedAttributes(0x8E9E, "q", ("http://127.0.0.1:1",))
    value = '{"name":"q","clientURLs":["http://127.0.0.1:1"]}'
    assert decode_request("PUT", "/0/members/8e9e/attributes", value) == published
    assert decode_request("PUT", "/0/version", "3.5.0") == Version(3, 5)
    assert decode_request("PUT", "/0/members/1/attributes", "{}") == PublishedAttributes(1, "", ())


@pytest.mark.parametrize(
    ("method", "path", "value"),
    [
        ("DELETE", "/0/version", ""),
        ("PUT", "/0/version", "x"),
        ("PUT", "/1/foo", "bar"),
        ("PUT", "/0/members/zz/attributes", "{}"),
        ("PUT", "/0/members/1/attributes", "x"),
        ("PUT", "/0/members/1/raftAttributes", "{}"),
    ],
)
def test_other_v2_requests_are_refused(method: str, path: str, value: str) -> None:
    with pytest.raises(MalformedStore):
        decode_request(method, path, value)
