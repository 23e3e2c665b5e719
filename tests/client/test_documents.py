"""How `client.config` reads and writes JSON and YAML."""

import json
import math
from datetime import date

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.client import InvalidValue
from etcdpy.client.view.document import read_document, write_document
from etcdpy.foundation import yaml_aliases
from etcdpy.foundation.yaml_events import LEVELS_MAX
from tests.client.documents import DOCUMENTS, typed
from tests.support.alias_bombs import BOMBS


def read(text):
    return read_document(text.encode())


@pytest.mark.land
@given(DOCUMENTS, st.booleans())
@settings(max_examples=50, deadline=None)
def test_random_documents_read_back_with_their_types(data, prefers_yaml):
    assert typed(read_document(write_document(data, prefers_yaml=prefers_yaml))) == typed(data)
    assert typed(read(json.dumps(data))) == typed(data)


def test_yaml_has_the_types_of_the_core_schema():
    values = {"~": None, "": None, "NULL": None, "True": True, "false": False, "[]": [], "{}": {}, "'1'": "1"}
    values |= {"0": 0, "-12": -12, "+3": 3, "0o17": 15, "0xfF": 255, "{80: a, b/c: d}": {80: "a", "b/c": "d"}}
    values |= {"1e3": 1000.0, "0.5": 0.5, "-.5": -0.5, "1.": 1.0, "-.INF": -math.inf}
    texts = ["no", "on", "tRue", "1_000", "08:30", "2027-01-01", "0b1", "01.2.3", "inf", "\u0663"]
    values |= {text: text for text in texts}
    assert typed({text: read(f"a: {text}")["a"] for text in values}) == typed(values)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
def test_files_as_editors_save_them(encoding):
    for text in ('{\n\t"é": "b\\n"\n}', "# note\n---\né:\t|  # why\n  b", "é: |\n  b\n...\n---"):
        for saved in (text, text + "\n\n", text.replace("\n", "\r\n")):
            assert read_document(saved.encode(encoding)) == {"é": "b\n"}


def test_aliases_and_merges_give_copies():
    data = read("a: &a {b: [1], c: 2}\nd: *a\ne: {<<: *a, c: 3}")
    data["a"]["b"].clear()
    assert (data["d"], data["e"]) == ({"b": [1], "c": 2}, {"b": [1], "c": 3})


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "empty"),
        ("# secret\n", "empty"),
        ("a: 1\nb: 0123", "line 2: a number has a leading zero"),
        ("a: -01.5", "leading zero"),
        ("a: secret\nb: 1\n'a': 2", "line 3: duplicate key 'a'"),
        ('{"a": {"b": "secret", "b": 2}}', "duplicate key 'b'"),
        ('{"a": secret}', "line 1: invalid JSON"),
        ('{\n// note\n"a": 1}', "line 2: invalid JSON: it has no comments"),
        ("a:\n\tb: secret", "spaces instead of tabs"),
        ("a:\n\xa0\xa0b: secret", "invisible character"),
        ("a: #secret", "read as a comment"),
        ("a: &secret", "in quotes"),
        ("a: !secret", "tags are not supported"),
        ("{a:secret}", "space after each colon"),
        ("A=secret", "expected JSON or YAML"),
        ("a: 1\n---\na: 2", "line 3: a second document begins here; put"),
        ("a: " + "9" * 5000, "digits"),
        ("[" * 100_000, "nested too deeply"),
        (BOMBS["own list"], "inside its own anchor"),
    ],
    ids=lambda text: ascii(text[:20]),
)
def test_errors_name_the_cause_and_quote_no_value(text, problem):
    with pytest.raises(InvalidValue, match=problem) as raised:
        read(text)
    assert "secret" not in str(raised.value)


def test_levels_are_limited():
    def nested(levels):
        return "[" * levels + "]" * levels

    def chain(levels):
        return "- &a0 x\n" + "".join(f"- &a{level + 1} [*a{level}]\n" for level in range(levels - 1))

    for build in (nested, chain):
        assert read(build(LEVELS_MAX))
        with pytest.raises(InvalidValue, match="nested too deeply"):
            read(build(LEVELS_MAX + 1))


@pytest.mark.release
@pytest.mark.parametrize("name", BOMBS)
def test_aliases_that_repeat_too_much_are_refused(name, monkeypatch):
    monkeypatch.setattr(yaml_aliases, "REPEATED_TOKENS_MAX", 50_000)  # for speed
    with pytest.raises(InvalidValue, match=r"the limit for .*aliases|inside its own anchor"):
        read(BOMBS[name])


def test_what_json_cannot_hold_is_written_as_yaml():
    assert write_document({80: math.inf}) == b"80: .inf\n"


@pytest.mark.parametrize("value", [object(), date(2027, 1, 1), b"bytes", {1}, (1,), math.nan])
def test_data_that_would_read_back_otherwise_is_refused(value):
    with pytest.raises(TypeError, match="a document is text, or"):
        write_document({"a": value})
