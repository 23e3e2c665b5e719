"""The YAML and JSON files of `dump` and `apply`, without a server."""

import base64
import json
from pathlib import Path

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.commands.ctl.changes import diff
from etcdpy.commands.ctl.changes.diff import diff_lines
from etcdpy.foundation.text_input import FileError
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.tools.files.formats.content import FILE_BYTES_MAX
from etcdpy.tools.files.json_output import escape_for_terminal, json_parts
from etcdpy.tools.files.key_file import parse_key_file, read_key_file
from etcdpy.tools.files.yaml_output import yaml_parts
from tests.commands.ctl.odd_keys import ODD_TEXTS

pytestmark = pytest.mark.land

YAML = """# etcdpyctl dump; keep the last line, which shows that the file is complete
prefix: /app/
keys:
  color: blue
  db/port: "5432"
  logo: {base64: iVBORw0K}
  motd: |
    gr\u00fc\u00df
    dich
# end of dump
"""
VALUES = {
    b"color": b"blue",
    b"db/port": b"5432",
    b"logo": b"\x89PNG\r\n",
    b"motd": "gr\u00fc\u00df\ndich\n".encode(),
}
RELEASED_VALUES = VALUES | {
    b"null": b"null",
    b"~": b"~",
    b"odd\x7f": "&a\u2028${b}".encode(),
    b"\xff": b"end\n\n",
}
HEAD = "prefix: /app/\nkeys:\n  a: b\n"
JSON_HEAD = '{\n"prefix": "/app/",\n"keys": {\n'
each_form = pytest.mark.parametrize("form", [yaml_parts, json_parts])


def text_of(form, values, prefix=b"/app/"):
    return "".join(form(prefix, [("keys", [(name.decode(), value) for name, value in values.items()])]))


def values_of(text):
    return parse_key_file(text.encode()).values


@pytest.fixture(params=["libyaml", "Python"])
def parser(request, monkeypatch):
    if request.param == "Python":
        monkeypatch.setattr(yaml, "__with_libyaml__", False)


def test_the_yaml_form():
    assert text_of(yaml_parts, VALUES) == YAML
    assert text_of(yaml_parts, {}, b"").splitlines()[1:-1] == ['prefix: ""', "keys: {}"]


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ('{"min":1,"max":10}', """'{"min":1,"max":10}'"""),
        (r"^it's\d+", r"'^it''s\d+'"),
        (r"C:\apps", r"C:\apps"),
        ('"\x1b', r'"\"\x1b"'),
    ],
)
def test_quotes_and_backslashes_are_not_escaped_without_need(value, shown):
    assert f"  k: {shown}\n" in text_of(yaml_parts, {b"k": value.encode()})


def test_the_json_form():
    keys = {text: text for text in ODD_TEXTS}
    fields = [
        ("keys", [*((name, name.encode()) for name in keys), ("logo", b"\xff")]),
        ("base64_keys", [("/w==", b"v")]),
    ]
    content = {
        "prefix": {"base64": "/g=="},
        "keys": keys | {"logo": {"base64": "/w=="}},
        "base64_keys": {"/w==": "v"},
    }
    text = "".join(json_parts(b"\xfe", fields))
    assert text == json.dumps(content, indent=2, ensure_ascii=False) + "\n"
    assert text_of(json_parts, {}) == json.dumps({"prefix": "/app/", "keys": {}}, indent=2) + "\n"
    shown = escape_for_terminal(text)
    assert json.loads(shown) == content
    assert not set(shown) & set("\x1b\x7f\x85\x9b\u202e")


@pytest.mark.release
@each_form
@pytest.mark.usefixtures("parser")
def test_each_odd_text_survives_as_prefix_name_and_last_value(form):
    for odd in map(str.encode, ODD_TEXTS):
        text = text_of(form, {odd: odd}, odd)
        for saved in (text, text.rstrip("\n"), text + "\n\n", text.replace("\n", "\r\n")):
            file = parse_key_file(saved.encode())
            assert (file.prefix, file.values) == (odd, {odd: odd}), saved


@each_form
def test_a_truncated_dump_is_refused(form):
    text = text_of(form, VALUES | {b"a": b"x\n# end of dump\n", b"z": b"last"})
    for end in range(len(text.rstrip())):
        with pytest.raises(FileError, match=r"truncated|empty|invalid JSON|expected"):
            values_of(text[:end])


def test_an_edited_dump_keeps_or_drops_its_marks():
    assert values_of(f"# ours\n{YAML}  new: v\n") == VALUES | {b"new": b"v"}
    assert values_of(yaml.safe_dump(yaml.safe_load(YAML))) == VALUES
    with pytest.raises(FileError, match="truncated"):
        values_of(f"# ours\n{YAML[:-20]}")


@pytest.mark.parametrize("syntax", ["yaml", "json"])
def test_a_dump_of_0_9_0(syntax):
    path = Path(__file__).with_name("dumps_0_9_0") / f"keys.{syntax}"
    for chosen in (syntax, ""):
        assert read_key_file(str(path), "dump", chosen).values == RELEASED_VALUES


def test_other_programs_read_the_same_strings():
    text = text_of(yaml_parts, {odd.encode(): odd.encode() for odd in ODD_TEXTS})
    assert yaml.safe_load(text)["keys"] == {odd: odd for odd in ODD_TEXTS}
    assert not set(text) & set("\0\r\x1b\x7f\x85\x9b\u2028\u202e\ufeff")


TEXTS = st.text(st.sampled_from(" \n\n\t\r\\\"'#:-a") | st.characters(codec="utf-8"), max_size=12).map(
    str.encode
)


@pytest.mark.release
@each_form
@settings(max_examples=150, deadline=None, derandomize=True)
@given(values=st.dictionaries(TEXTS, TEXTS | st.binary(max_size=9), max_size=4))
def test_any_text_survives(form, values):
    assert values_of(text_of(form, values)) == values


@pytest.mark.parametrize("end", ["\n", " \n", "\t\n", "\r\n", "\x1b[0m\n"])
@pytest.mark.parametrize("changed", range(3))
def test_one_changed_line_of_a_value_changes_one_line(end, changed):
    lines = [f"{word}{end}" for word in ("first", "  second", "x " * 200)]
    before = text_of(yaml_parts, {b"k": "".join(lines).encode()}).split("\n")
    lines[changed] = f"other{end}"
    after = text_of(yaml_parts, {b"k": "".join(lines).encode()}).split("\n")
    assert sum(old != new for old, new in zip(before, after, strict=True)) == 1


@pytest.mark.release
@each_form
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("start", ["", "\n", "# note\n", "---\n", "%YAML 1.1\n--- # note\n"])
def test_files_as_people_save_them(form, encoding, newline, start):
    text = (start + text_of(form, VALUES)).replace("\n", newline)
    assert parse_key_file(text.encode(encoding)).values == VALUES


@pytest.mark.usefixtures("parser")
def test_a_value_is_the_text_that_was_typed():
    typed = ("no", "010", "1.10", "2026-12-24", "1_000", "0x1F", "<<", "=", "12:30")
    text = "keys:\n" + "".join(f"  {one}: {one} # note\n" for one in typed) + "  empty: # note\n---\n"
    assert values_of(text) == {one.encode(): one.encode() for one in typed} | {b"empty": b""}
    assert values_of('{"keys": {"a": 1.10, "b": true, "c": "\\ud83d\\ude00"}}') == {
        b"a": b"1.10",
        b"b": b"true",
        b"c": "\U0001f600".encode(),
    }
    wrapped = base64.encodebytes(bytes(99)).decode().replace("\n", "\n      ")
    assert values_of(f"keys:\n  a:\n    base64: |\n      {wrapped}") == {b"a": bytes(99)}


@pytest.mark.release
@pytest.mark.usefixtures("parser")
@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "1: the file is empty"),
        ("# note\n---\n", "1: the file is empty"),
        ("text", "1: expected the fields"),
        ("prefix:\u00a0secret", "1: .*invisible character"),
        ("prefix: /app/\n", "1: the field keys is missing"),
        ("prefix:\nkeys: {}\n", "1: the prefix is missing"),
        ("keys:\n  a:b\n", "2: keys must be a map"),
        (HEAD + "color: secret\n", '4: unknown field "color"'),
        (HEAD + "keys: {}\n", "4: duplicate field keys"),
        (HEAD + '  "a": secret\n', '4: duplicate key "a"'),
        (HEAD + "base64_keys:\n  YQ==: secret\n", '5: duplicate key "a"'),
        (HEAD + '  "\\e": 1\n  "\\e": 2\n', r'5: duplicate key "\\x1b"'),
        (HEAD + "  c: {d: secret}\n", "4: nested maps"),
        *((HEAD + f"  c: {null}\n", "4: null is not a value") for null in ("~", "null", "NULL")),
        (HEAD + "  c: {}\n", "4: nested maps"),
        (HEAD + "  c: {base64: YQ==, d: e}\n", "4: nested maps"),
        (HEAD + "  c: " + "{base64: " * 100_000, "4: nested maps"),
        (HEAD + "  c: " + "[" * 100_000, "4: lists"),
        (HEAD + "  c:\n  - secret\n", "5: lists"),
        (HEAD + "  {c: d}: e\n", "4: a name must be text"),
        (HEAD + "  c: &secret d\n", "4: anchors and aliases"),
        (HEAD + "  <<: *secret\n", "4: anchors and aliases"),
        (HEAD + "  c: !secret d\n", "4: tags"),
        (HEAD + "  c: !!binary YQ==\n", "4: tags"),
        (HEAD + "  c: #secret\n", "4: the value is read as a comment"),
        (HEAD + "  c: {base64: secret!}\n", "4: invalid base64"),
        (HEAD + "base64_keys:\n  \u00fc: secret\n", "5: invalid base64"),
        (HEAD + "---\n" + HEAD, "5: a second document"),
        (HEAD + '  c: "secret\n  d: e\n', "4: .*close the quotes"),
        (HEAD + "  secret\n  d: e\n", "4: .*expected ':'"),
        (HEAD + "  c: secret: e", "4: mapping values .*put the value in quotes"),
        (HEAD + "\tc: secret\n", "4: .*indent with spaces"),
        (HEAD + '  c: "\\ud800"\n', "4: "),
        (HEAD + '  c: "\\U00110000"\n', "4: .*escape"),
        (HEAD + '  c: "\\UFFFFFFFF"\n', "4: .*escape"),
        (HEAD + "  c: !%c0%80 secret\n", "4: "),
        *((HEAD + f'  c: "x{one}y"\n', f"4: the character U.{ord(one):04X}") for one in "\0\x85\u2028\ufeff"),
        (HEAD + "  c: secret\udcfc\n", "4: the text is not valid UTF-8"),
        (JSON_HEAD + '"a": "secret",\n}}', "5: invalid JSON: remove the comma"),
        (JSON_HEAD + "a: secret}}", "4: invalid JSON: expected a name"),
        (JSON_HEAD + '"a": "secret"\n"b": ""}}', "5: invalid JSON: expected a comma"),
        (JSON_HEAD + '"a" "secret"}}', "4: invalid JSON: expected a colon"),
        (JSON_HEAD + '"a": secret}}', "4: invalid JSON: expected a value"),
        (JSON_HEAD + '"a": "secret"}\n\n', "4: .*the file ends"),
        (JSON_HEAD + '"a": "secret', "4: invalid JSON: unterminated string .read with"),
        (JSON_HEAD + "// note\n}}", "4: .*no comments"),
        (JSON_HEAD + "}}\n{}", "5: text follows"),
        (JSON_HEAD + '"a": 1,\n"a": 2}}', "5: duplicate key"),
        (JSON_HEAD + '"a": null}}', "4: null is not a value"),
        (JSON_HEAD + '"a": "\\ud800"}}', "4: .*surrogate pair"),
        (JSON_HEAD + '"a": ' + "[" * 100_000, "4: lists"),
        (JSON_HEAD + '"a": ' + '{"base64": ' * 100_000, "4: nested maps"),
    ],
    ids=lambda text: ascii(text[-30:]),
)
def test_errors_name_the_line_and_no_value(text, error):
    with pytest.raises(FileError, match=f"^line {error}") as raised:
        parse_key_file(text.encode("utf-8", "surrogateescape"))
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_that_ends_inside_a_character(encoding):
    with pytest.raises(FileError, match="line 4: the text is not valid"):
        parse_key_file((HEAD + "  c: \u00fc").encode(encoding)[:-1])


def test_a_file_above_the_limit_is_refused(tmp_path):
    with (tmp_path / "large").open("wb") as file:
        file.truncate(FILE_BYTES_MAX + 1)
    with pytest.raises(CommandError, match="too large: the limit for a file is 256 MiB"):
        read_key_file(file.name)


@pytest.mark.parametrize(
    ("old", "new", "lines"),
    [
        (b"red", b"\x1b[2J\r", ["-red", "+\\x1b[2J\\r"]),
        (None, '\tC:\\apps "a\xa0b" \u202e\x9b'.encode(), ['+\tC:\\apps "a\xa0b" \\u202e\\x9b']),
        (b"\\x1b", b"\x1b", ["-\\x1b", "+\\x1b"]),
        (None, b"a\nb\n", ["+a", "+b"]),
        (b"", None, ["-"]),
        (b"a\n-- b\n", b"a\n++ c\n", ["@@ -1,2 +1,2 @@", " a", "--- b", "+++ c"]),
        (b"a", b"a\n", ["\\ the final newline is added"]),
        (b"\xff", b"text", ["binary value, 1 -> 4 bytes"]),
        (b"a\n" * 9, b"\n", ["too many differences to show, from line 1 on"]),
        (
            b"a\n" * 20 + b"b" + b"\nd" * 20,
            b"a\n" * 20 + b"c" + b"\nd" * 20,
            ["@@ -18,7 +18,7 @@", *[" a"] * 3, "-b", "+c", *[" d"] * 3],
        ),
    ],
)
def test_differences_of_values(old, new, lines, monkeypatch):
    monkeypatch.setattr(diff, "LINES_MAX", 8)
    assert list(diff_lines(old, new)) == lines
