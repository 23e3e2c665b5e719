"""KV calls through both clients: keys, ranges, revisions, transactions and paged reads."""

import pytest

from etcdpy.client import (
    Client,
    CompactedError,
    FutureRevision,
    InvalidArgument,
    KeyRange,
    LeaseNotFound,
    between,
    compare,
    from_key,
    op,
    prefix,
)


def keys_of(kvs: object) -> list[bytes]:
    return [kv.key for kv in kvs]  # type: ignore[attr-defined]


@pytest.mark.release
def test_put_get_and_delete_return_values_and_revisions(client: Client) -> None:
    first = client.put("key", "one")
    assert first.prev_kv is None
    second = client.put(b"key", b"two", prev_kv=True)
    assert second.header.revision == first.header.revision + 1
    assert second.prev_kv is not None
    assert second.prev_kv.value == b"one"
    response = client.get("key")
    assert (response.value, response.count, response.more) == (b"two", 1, False)
    assert response.kv is not None
    assert (response.kv.version, response.kv.lease) == (2, 0)
    assert response.kv.create_revision == first.header.revision
    deletion = client.delete("key", prev_kv=True)
    assert (deletion.deleted, keys_of(deletion.prev_kvs)) == (1, [b"key"])
    assert client.get("key").kv is None
    assert client.get("key", revision=first.header.revision).value == b"one"


def test_put_can_keep_the_value_or_the_lease(client: Client) -> None:
    client.put("key", "value")
    client.put("key", op.KEEP)
    kv = client.get("key").kv
    assert kv is not None
    assert (kv.value, kv.version) == (b"value", 2)
    client.put("key", "other", lease=op.KEEP)
    with pytest.raises(InvalidArgument):
        client.put("absent", op.KEEP)
    with pytest.raises(LeaseNotFound):
        client.put("key", "value", lease=12345)


def test_ranges_are_selected_sorted_and_limited(client: Client) -> None:
    for key in ("a", "a/1", "a/2", "b"):
        client.put(key, key)
    assert keys_of(client.get(prefix("a/"))) == [b"a/1", b"a/2"]
    assert keys_of(client.get(between("a", "a/2"))) == [b"a", b"a/1"]
    assert keys_of(client.get(from_key("a/2"))) == [b"a/2", b"b"]
    assert len(client.get(prefix(""))) == 4
    assert client.get(prefix("a"), count_only=True).count == 3
    limited = client.get(prefix(""), limit=2, sort_by="key", descending=True, keys_only=True)
    assert keys_of(limited) == [b"b", b"a/2"]
    assert (limited.more, limited.count, limited.value) == (True, 4, b"")
    newest = client.put("a/1", "again").header.revision
    assert keys_of(client.get(prefix(""), min_mod_revision=newest)) == [b"a/1"]
    assert keys_of(client.get(prefix(""), sort_by="mod"))[-1] == b"a/1"
    assert client.delete(prefix("a")).deleted == 3


def test_prefix_without_a_successor_has_no_end() -> None:
    assert prefix(b"\xff\xff") == KeyRange(b"\xff\xff", b"\0")
    assert prefix(b"a\xff") == KeyRange(b"a\xff", b"b")
    assert prefix("") == from_key("") == KeyRange(b"\0", b"\0")


def test_future_and_compacted_revisions_are_refused(client: Client) -> None:
    revision = client.put("key", "1").header.revision
    client.put("key", "2")
    with pytest.raises(FutureRevision):
        client.get("key", revision=revision + 100)
    client.compact(revision + 1, physical=True)
    with pytest.raises(CompactedError):
        client.get("key", revision=revision)
    with pytest.raises(CompactedError):
        client.compact(revision)


def test_txn_runs_the_branch_that_its_comparisons_select(client: Client) -> None:
    result = client.txn(
        when=[compare.missing("key"), compare.version("key", "<", 1)],
        then=[op.put("key", "1"), op.get("key")],
        otherwise=op.get("key"),
    )
    assert result.succeeded
    assert result.results[1].value == b"1"  # type: ignore[union-attr]
    result = client.txn(compare.value("key", "!=", "1"), (), op.delete("key", prev_kv=True))
    assert not result.succeeded
    assert result.results[0].deleted == 1  # type: ignore[union-attr]


def test_nested_txn_returns_nested_results(client: Client) -> None:
    client.put("key", "1")
    inner = op.txn(compare.exists("other"), op.put("key", "2"), [op.put("other", "3"), op.get(prefix(""))])
    result = client.txn(compare.mod_revision(prefix("k"), ">", 0), inner)
    nested = result.results[0]
    assert not nested.succeeded  # type: ignore[union-attr]
    assert keys_of(nested.results[1]) == [b"key", b"other"]  # type: ignore[union-attr]


def test_txn_knows_whether_it_writes() -> None:
    reading = op.txn((), op.get("a"), op.txn((), op.get("b")))
    assert not reading.writes
    assert op.txn((), (), op.txn((), (), op.delete("b"))).writes
    assert repr(compare.value("k", "==", "v")) == "Compare(value of b'k' == b'v')"


@pytest.mark.parametrize("method", ["pages", "stream"])
def test_large_range_is_read_in_pages_or_as_a_stream(client: Client, method: str) -> None:
    for first in range(0, 300, 100):
        client.txn((), [op.put(f"n/{number:04}", "x") for number in range(first, first + 100)])
    client.put("o", "")
    expected = [b"n/%04d" % number for number in range(300)]
    if method == "stream":
        assert keys_of(client.stream(prefix("n/"))) == expected
        return
    assert keys_of(client.pages(prefix("n/"), page_size=70)) == expected
    # All pages are read at the revision of the first page, so the deletion does not change them.
    pages = client.pages(prefix("n/"), page_size=100, keys_only=True)
    seen = [next(pages)]
    client.delete(prefix("n/"))
    seen.extend(pages)
    assert keys_of(seen) == expected


def test_derived_clients_have_their_own_timeout_and_endpoint(client: Client) -> None:
    assert client.within(None).get("key").count == 0
    assert client.at(client.endpoints[0]).status().version
    assert client.run(op.get("key")).kv is None


def test_put_with_ttl_gives_each_key_a_lease_of_its_own(client: Client) -> None:
    client.put("a", "1", ttl=30)
    previous = client.put("a", "2", ttl=60, prev_kv=True).prev_kv
    client.namespace("app/").put("b", "3", ttl=60)
    leases = [client.time_to_live(kv.lease, keys=True) for kv in [previous, *client.get(prefix(""))]]
    assert [(one.granted_ttl, one.keys) for one in leases] == [(30, []), (60, [b"a"]), (60, [b"app/b"])]
