"""Numbers, quoted strings, durations and JSON are parsed and printed as in Go."""

import pytest

from etcdpy.commands.commandline.go_text import json_text, parse_int, parse_uint, quote, split_words, unquote
from etcdpy.foundation.durations import parse_duration

pytestmark = pytest.mark.land


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("0", 0),
        ("5s", 5),
        ("1m30s", 90),
        ("1.5h", 5400),
        ("-2ms", -0.002),
        ("1h2m3.5s", 3723.5),
        (".5s", 0.5),
    ],
)
def test_durations_are_parsed(text: str, seconds: float) -> None:
    assert parse_duration(text) == pytest.approx(seconds)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", 'time: invalid duration ""'),
        ("x", 'time: invalid duration "x"'),
        (".s", 'time: invalid duration ".s"'),
        ("5", 'time: missing unit in duration "5"'),
        ("5s1", 'time: missing unit in duration "5s1"'),
        ("1x", 'time: unknown unit "x" in duration "1x"'),
    ],
)
def test_invalid_duration_has_the_error_of_go(text: str, message: str) -> None:
    with pytest.raises(ValueError, match="time:") as caught:
        parse_duration(text)
    assert str(caught.value) == message


@pytest.mark.parametrize("text", ["", "x", " 1", "1 ", "1_0", "--1", "0x1", "1.0", "\u0661"])
def test_invalid_number_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="invalid syntax"):
        parse_int(text)


def test_numbers_have_64_bits() -> None:
    assert parse_int("-9223372036854775808") == -(2**63)
    assert parse_uint("ffffffffffffffff", 16) == 2**64 - 1
    assert (parse_int("0x1f", 0), parse_int("017", 0), parse_int("0", 0)) == (31, 15, 0)
    with pytest.raises(ValueError, match="value out of range"):
        parse_int("9223372036854775808")
    for text in ("-1", "0x1f"):
        with pytest.raises(ValueError, match="invalid syntax"):
            parse_uint(text, 16)


def test_quoted_text_is_unquoted() -> None:
    value = b'a\xff\x00\n\t"\\\xc3\xa9\xe2\x80\xa8'
    assert quote(value) == r'"a\xff\x00\n\t\"\\é\u2028"'
    text, end = unquote(quote(value) + " rest")
    assert text.encode("utf-8", "surrogateescape") == value
    assert end == len(quote(value))


@pytest.mark.parametrize("text", ["", "a", '"a', '"\\q"', '"\\x4"'])
def test_invalid_quoted_text_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"quoted string|EOF|escape"):
        unquote(text)


def test_line_is_split_into_words() -> None:
    assert split_words("""put "x y" 'q "z"' "\\x41\\n" plain""") == ["put", "x y", 'q "z"', "A\n", "plain"]


def test_json_equals_that_of_go() -> None:
    value = {"b": b"\x00\xff", "s": "<é&\u2028\x01\b\f\n", "n": None, "t": True, "l": [], "o": {}, "i": -1}
    assert json_text(value) == (
        r'{"b":"AP8=","s":"\u003cé\u0026\u2028\u0001\b\f\n","n":null,"t":true,"l":[],"o":{},"i":-1}'
    )
