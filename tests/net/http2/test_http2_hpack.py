"""HPACK (RFC 7541): its rules, the examples of its appendix, and blocks from other encoders."""

import random

import pytest

from etcdpy.net.http2 import ErrorCode, huffman
from etcdpy.net.http2.errors import ConnectionFault
from etcdpy.net.http2.hpack import Decoder, Encoder, encode_static, prepare_headers
from tests.net.http2 import nghttp2
from tests.net.http2.stories import STORY_NAMES, load_story, make_lists

Pairs = list[tuple[str, str]]


def new_decoder(table_bytes: int = 4096, list_bytes_max: int = 2**20, fields_max: int = 1000) -> Decoder:
    return Decoder(table_bytes=table_bytes, list_bytes_max=list_bytes_max, fields_max=fields_max)


def decode(decoder: Decoder, block: bytes) -> Pairs:
    fields = decoder.decode(block)
    assert fields is not None
    return [(name, value) for name, value, _kind, _size in fields]


def expect_compression_error(decoder: Decoder, block: bytes) -> None:
    with pytest.raises(ConnectionFault) as caught:
        decoder.decode(block)
    assert caught.value.code == ErrorCode.COMPRESSION_ERROR


# 5.1 Integer Representation, 5.2 String Literal Representation


def test_5_1_long_integers_are_decoded() -> None:
    name = "n" * 1337
    length = b"\x7f" + bytes((1337 - 127 & 0x7F | 0x80, 1337 - 127 >> 7))
    assert decode(new_decoder(), b"\x00" + length + name.encode() + b"\x01v") == [(name, "v")]


@pytest.mark.parametrize(
    "block", [b"\xff" + b"\x80" * 4 + b"\x01", b"\x00\x7f" + b"\xff" * 4 + b"\x7f", b"\x7f" + b"\xff" * 9]
)
def test_5_1_too_large_integers_are_refused(block: bytes) -> None:
    expect_compression_error(new_decoder(), block)


@pytest.mark.parametrize("cut", range(1, 12))
def test_5_2_incomplete_block_is_refused(cut: int) -> None:
    block = b"\x40\x07grpc-xy\x01v"
    expect_compression_error(new_decoder(), block[:cut] if cut < len(block) else b"\x40")


def test_5_2_invalid_huffman_padding_is_refused() -> None:
    valid = huffman.encode("a")
    assert valid == b"\x1f"
    for invalid in (b"\x1e", b"\x18", valid + b"\xff", b"\xff\xff\xff\xff", b"\xff\xff\xff\xfc"):
        with pytest.raises(ConnectionFault):
            huffman.decode(invalid)


def test_5_2_huffman_decoding_reverses_encoding() -> None:
    text = "".join(map(chr, range(256)))
    for piece in [text, *text, text * 3, ""]:
        assert huffman.decode(huffman.encode(piece)) == piece


# 6.1 Indexed, 6.2 Literal, 6.3 Dynamic Table Size Update


def test_6_1_invalid_indices_are_refused() -> None:
    for block in (b"\x80", b"\xbe", b"\xff\x7f", b"\x7e\x01a"):
        expect_compression_error(new_decoder(), block)


def test_6_1_static_table_is_correct() -> None:
    table = pytest.importorskip("hpack.table").HeaderTable.STATIC_TABLE
    expected = [(name.decode(), value.decode()) for name, value in table]
    block = bytes(0x80 | index for index in range(1, 62))
    assert decode(new_decoder(), block) == expected


def test_6_2_only_literals_with_indexing_are_added_to_the_table() -> None:
    decoder = new_decoder()
    decode(decoder, b"\x00\x01a\x01b" + b"\x10\x01c\x01d")
    assert decoder._bytes == 0
    assert not decoder.has_changed_table
    decode(decoder, b"\x40\x01e\x01f")
    assert decoder._bytes == 34
    assert decode(decoder, b"\xbe") == [("e", "f")]


def test_6_3_size_updates_are_valid_only_at_the_start_and_within_the_limit() -> None:
    decoder = new_decoder()
    assert decode(decoder, b"\x20\x3f\xe1\x1f\x82") == [(":method", "GET")]
    expect_compression_error(decoder, b"\x82\x20")
    expect_compression_error(new_decoder(), b"\x3f\xe2\x1f")


def test_4_2_lower_table_limit_applies_after_its_acknowledgement() -> None:
    decoder = new_decoder(table_bytes=100)
    decode(decoder, b"\x40\x01a\x01b" * 4)
    assert decoder._bytes == 136
    decoder.settings_acknowledged()
    expect_compression_error(decoder, b"\x82")
    assert decode(decoder, b"\x3f\x45\x82") == [(":method", "GET")]
    assert decoder._bytes == 68


def test_4_4_oldest_entries_are_evicted_and_a_too_large_entry_empties_the_table() -> None:
    decoder = new_decoder()
    decode(decoder, b"\x3f\x45")  # 100 octets: two entries of 34
    decode(decoder, b"\x40\x01a\x011" + b"\x40\x01b\x012" + b"\x40\x01c\x013")
    assert decode(decoder, b"\xbe\xbf") == [("c", "3"), ("b", "2")]
    expect_compression_error(decoder, b"\xc0")
    decode(decoder, b"\x40\x01d\x46" + b"x" * 70)
    assert decoder._bytes == 0


def test_4_4_name_may_refer_to_the_entry_that_is_evicted() -> None:
    decoder = new_decoder()
    decode(decoder, b"\x3f\x06")  # 37 octets: one entry
    decode(decoder, b"\x40\x03abc\x01x")
    assert decode(decoder, b"\x7e\x01y") == [("abc", "y")]
    assert decode(decoder, b"\xbe") == [("abc", "y")]


# Limits


def test_too_large_list_returns_none_but_updates_the_table() -> None:
    decoder = new_decoder(list_bytes_max=200, fields_max=5)
    assert decoder.decode(b"\x40\x01a\x01b" + b"\x00\x01c\x7f\x49" + b"x" * 200) is None
    assert decoder.decode(b"\xbe" * 6) is None
    assert decode(decoder, b"\xbe" * 5) == [("a", "b")] * 5


# Appendix C: examples


@pytest.mark.parametrize("huffman_coded", [False, True])
def test_c_3_and_c_4_example_requests_are_decoded(huffman_coded: bool) -> None:
    plain = ["828684410f7777772e6578616d706c652e636f6d", "828684be58086e6f2d6361636865"]
    plain += ["828785bf400a637573746f6d2d6b65790c637573746f6d2d76616c7565"]
    coded = ["828684418cf1e3c2e5f23a6ba0ab90f4ff", "828684be5886a8eb10649cbf"]
    coded += ["828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf"]
    decoder = new_decoder()
    first = [(":method", "GET"), (":scheme", "http"), (":path", "/"), (":authority", "www.example.com")]
    lists = [first, [*first, ("cache-control", "no-cache")]]
    lists += [
        [
            (":method", "GET"),
            (":scheme", "https"),
            (":path", "/index.html"),
            first[3],
            ("custom-key", "custom-value"),
        ]
    ]
    for block, expected in zip(coded if huffman_coded else plain, lists, strict=True):
        assert decode(decoder, bytes.fromhex(block)) == expected
    assert decoder._bytes == 164
    encoder = Encoder()
    if huffman_coded:
        assert [encoder.encode(fields).hex() for fields in lists] == coded


def test_c_6_example_responses_are_decoded() -> None:
    decoder = new_decoder(table_bytes=256)
    blocks = [
        "3fe101488264025885aec3771a4b6196d07abe941054d444a8200595040b8166e082a62d1bff6e919d29ad171863c78f0b97c8e9ae82ae43d3",
        "4883640effc1c0bf",
        "88c16196d07abe941054d444a8200595040b8166e084a62d1bffc05a839bd9ab77ad94e7821dd7f2e6c7b335dfdfcd5b3960d5af27087f3672c1"
        "ab270fb5291f9587316065c003ed4ee5b1063d5007",
    ]
    sizes = [222, 222, 215]
    results = []
    for block, size in zip(blocks, sizes, strict=True):
        results.append(decode(decoder, bytes.fromhex(block)))
        assert decoder._bytes == size
    assert results[1][0] == (":status", "307")
    assert results[2][-1] == ("set-cookie", "foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1")


# Blocks of our encoder, decoded by ourselves and by other implementations


@pytest.mark.parametrize("seed", range(5))
def test_own_blocks_are_decoded_with_changing_table_sizes(seed: int) -> None:
    encoder, decoder = Encoder(), new_decoder()
    rng = random.Random(seed)
    for fields in make_lists(seed, 300):
        if rng.random() < 0.1:
            for _ in range(rng.randrange(1, 3)):
                encoder.limit_table(rng.choice([0, 40, 100, 300, 2000, 4096, 10_000]))
        assert decode(decoder, encoder.encode(fields)) == fields
        assert encoder._bytes == decoder._bytes
        if rng.random() < 0.1:
            assert encoder.has_pending_update or decode(decoder, encode_static(fields)) == fields


@pytest.mark.parametrize("seed", range(5))
def test_own_blocks_are_decoded_by_python_hpack(seed: int) -> None:
    hpack = pytest.importorskip("hpack")
    encoder, reader = Encoder(), hpack.Decoder(max_header_list_size=2**20)
    for number, fields in enumerate(make_lists(seed, 200)):
        if number % 20 == 19:
            size = (0, 64, 512, 4096)[number // 20 % 4]
            reader.max_allowed_table_size = size
            encoder.limit_table(size)
        read = reader.decode(encoder.encode(fields), raw=True)
        assert [(name.decode("latin-1"), value.decode("latin-1")) for name, value in read] == fields


@pytest.mark.land
@pytest.mark.parametrize("seed", range(3))
def test_own_blocks_are_decoded_by_nghttp2(seed: int) -> None:
    if not nghttp2.is_available():
        pytest.skip("libnghttp2 is not installed")
    encoder = Encoder()
    with nghttp2.Inflater() as reader:
        for number, fields in enumerate(make_lists(seed, 200)):
            if number % 20 == 19:
                size = (0, 64, 512, 4096)[number // 20 % 4]
                reader.change_table_size(size)
                encoder.limit_table(size)
            assert reader.decode(encoder.encode(fields)) == fields


def test_new_encoder_announces_a_table_smaller_than_the_default() -> None:
    assert Encoder(table_bytes_max=100).encode([(":method", "GET")]) == b"\x3f\x45\x82"
    assert Encoder().encode([(":method", "GET")]) == b"\x82"


def test_sensitive_fields_are_never_indexed() -> None:
    encoder = Encoder()
    for _ in range(2):
        assert encoder.encode([("set-cookie", "secret")])[0] & 0xF0 == 0x10
    assert encoder._bytes == 0
    assert encode_static([("set-cookie", "secret")])[0] & 0xF0 == 0x10


def test_prepared_block_does_not_depend_on_the_table() -> None:
    fields = [(":status", "200"), ("content-type", "application/grpc"), ("grpc-status", "0")]
    block = prepare_headers(fields).block
    first, second = new_decoder(), new_decoder()
    decode(second, b"\x40\x01a\x01b")
    assert decode(first, block) == decode(second, block) == fields
    assert first._bytes == 0


# Blocks of other encoders, recorded in story files or encoded now


@pytest.mark.parametrize("name", STORY_NAMES)
def test_stories_of_other_encoders_are_decoded(name: str) -> None:
    decoder = new_decoder()
    cases = load_story(name)
    assert len(cases) >= 20, "the story is too short to use the table"
    for number, (block, expected) in enumerate(cases):
        assert decode(decoder, block) == expected, f"case {number} of {name}"


@pytest.mark.release
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("use_huffman", [False, True])
def test_blocks_of_python_hpack_are_decoded(seed: int, use_huffman: bool) -> None:
    hpack = pytest.importorskip("hpack")
    writer, decoder = hpack.Encoder(), new_decoder()
    rng = random.Random(seed)
    for fields in make_lists(seed, 200):
        if rng.random() < 0.05:
            writer.header_table_size = rng.choice([0, 100, 1000, 4096])
        octets = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in fields]
        assert decode(decoder, writer.encode(octets, huffman=use_huffman)) == fields
