"""The sums by prefix equal those of a simple model, in bounded memory; so do the pages of range requests."""

import random
import tracemalloc
from bisect import bisect_left
from collections import Counter

import pytest

from etcdpy.client.keys import prefix_end
from etcdpy.commands.ctl.usage_text import report_text
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.usage_pb2 import UsageRequest
from etcdpy.state.usage.labels import key_label
from etcdpy.state.usage.sums import NAME_BYTES_MAX, UsageSums, check_request
from etcdpy.tools.range_pages import PAGE_BYTES, read_pages


def request(**fields):
    return UsageRequest(**{"separator": b"/", "depth": 2, "prefixes_max": 20, "keys_max": 5, **fields})


def random_keys(rng, count):
    return sorted({bytes(rng.choices(b"ab//\x00\xff", k=rng.randrange(1, 9))) for _ in range(count)})


def levels(key, prefix, separator, depth):
    found = [prefix]
    for end in range(len(prefix), len(key) + 1):
        if len(found) <= depth and end > len(found[-1]) + len(separator) and key[:end].endswith(separator):
            found.append(key[:end])
    return found


@pytest.mark.parametrize("seed", range(20))
def test_the_largest_prefixes_have_exact_sums_and_follow_their_parents(seed):
    rng = random.Random(seed)
    prefix, separator = rng.choice((b"", b"a", b"/")), rng.choice((b"/", b"//", b"\xff"))
    depth, shown = rng.randrange(5), rng.choice((0, 3, 10, 1000))
    sums = UsageSums(request(prefix=prefix, separator=separator, depth=depth, prefixes_max=shown))
    sizes, parents = Counter(), {}
    for key in random_keys(rng, 300):
        if key.startswith(prefix):
            sums.add(key, size := rng.randrange(1, 4), 0, 1, 1)
            path = levels(key, prefix, separator, depth)
            sizes.update(dict.fromkeys(path, size))
            parents.update(zip(path[1:], path, strict=False))
    rows = sums.finish().prefixes
    assert all(row.live_bytes == sizes[row.prefix] for row in rows)
    expected = sorted(sizes.values(), reverse=True)[: shown + 1]
    assert sorted((row.live_bytes for row in rows), reverse=True) == expected
    path = [prefix]
    for row in rows[1:]:
        assert path[row.depth - 1] == parents[row.prefix]
        path[row.depth :] = [row.prefix]


@pytest.mark.release
def test_memory_does_not_grow_with_prefixes_or_long_keys():
    sums = UsageSums(request())
    tracemalloc.start()
    try:
        for number in range(3000):
            sums.add(b"/%06d/%b/" % (number, b"x" * 20_000), 20_000 + number, 0, 1, 1)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 150_000
    report = sums.finish()
    assert report.prefixes[1].prefix == b"/002999/"
    assert (len(report.largest_keys[0].key), report.largest_keys[0].key_bytes) == (NAME_BYTES_MAX, 20_009)


@pytest.mark.parametrize(
    "fields",
    [{"depth": -1}, {"depth": 65}, {"separator": b""}, {"keys_max": 1001}, {"prefixes_max": -1}],
    ids=str,
)
def test_invalid_requests_are_refused(fields):
    with pytest.raises(ValueError, match="must"):
        check_request(request(**fields))


def test_text_shows_the_rest_of_each_prefix():
    sums = UsageSums(request(prefixes_max=2))
    for key, size in ((b"/a/b/1", 50), (b"/a/c/1", 5), (b"/a/d", 15), (b"plain", 30)):
        sums.add(key, size, 0, 1, 1)
    text = report_text(sums.finish(), "", lambda *words: "", has_borders=False, is_hex=False)
    assert text.split("\n\n")[1].splitlines()[1:] == [
        "         4      100 B       100%  (all keys)",
        "         3       70 B        70%    /a/",
        "         1       50 B        50%      /a/b/",
        "         2       20 B        20%      (other in /a/)",
        "         1       30 B        30%    (other)",
    ]


def test_labels_have_no_control_characters():
    assert key_label("é\x1b[2J\n\\\u202e".encode() + b"\xff") == r"é\x1b[2J\x0a\x5c\xe2\x80\xae\xff"


class Ranges:
    """Answers range requests, and counts the keys that etcd would visit."""

    def __init__(self, keys, value=b""):
        self.keys, self.value = keys, value
        self.visited = self.largest_bytes = 0

    def read(self, page):
        low = bisect_left(self.keys, page.key)
        high = len(self.keys) if page.range_end == b"\0" else max(low, bisect_left(self.keys, page.range_end))
        kvs = [KeyValue(key=key, value=self.value) for key in self.keys[low : min(high, low + page.limit)]]
        response = pb.RangeResponse(kvs=kvs, count=high - low, more=high - low > page.limit)
        self.visited += high - low
        self.largest_bytes = max(self.largest_bytes, response.ByteSize())
        return response

    def scan(self, prefix=b""):
        return [pair.key for page in read_pages(self.read, prefix) for pair in page]


@pytest.mark.parametrize("prefix", [b"", b"a", b"\xff", b"a\xff", b"\x00"])
def test_pages_have_each_key_once(prefix, monkeypatch):
    monkeypatch.setattr("etcdpy.tools.range_pages.RANGE_KEYS_MAX", 4)
    monkeypatch.setattr("etcdpy.tools.range_pages.PAGE_KEYS_MAX", 3)
    keys = random_keys(random.Random(1), 1000)
    assert Ranges(keys).scan(prefix) == [key for key in keys if key.startswith(prefix)]


@pytest.mark.parametrize("prefix", [b"/" + b"p" * 1100, b"/" + b"\xff" * 1100, b"/"], ids=len)
def test_pages_of_long_keys_stay_in_their_prefix(prefix, monkeypatch):
    monkeypatch.setattr("etcdpy.tools.range_pages.RANGE_KEYS_MAX", 4)
    keys = [prefix + b"k" * 1100 + b"%02d" % number for number in range(20)]
    ranges = Ranges([*keys, b"other"])

    def read(page):
        assert page.key.startswith(prefix)
        assert b"\0" < page.range_end <= prefix_end(prefix)
        return ranges.read(page)

    assert [pair.key for page in read_pages(read, prefix) for pair in page] == keys


def test_pages_do_not_make_etcd_count_all_keys_each_time():
    ranges = Ranges([b"/registry/pods/%06d" % number for number in range(50_000)])
    assert len(ranges.scan()) == 50_000
    assert ranges.visited < 15 * 50_000  # pages with one end would visit each key a hundred times


def test_pages_of_large_values_are_short():
    ranges = Ranges([b"%03d" % number for number in range(60)], bytes(200_000))
    assert len(ranges.scan()) == 60
    assert ranges.largest_bytes <= PAGE_BYTES
