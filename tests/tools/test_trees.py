"""What `apply --format=tree` makes of YAML aliases, TOML and JSON comments, and of entries without a key."""

import json
import tomllib
from types import SimpleNamespace

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.client.view.config import _nest
from etcdpy.foundation import yaml_aliases
from etcdpy.foundation.text_input import FileError
from etcdpy.foundation.yaml_events import LEVELS_MAX
from etcdpy.tools.files.formats.content import WARNED_NAMES_MAX
from etcdpy.tools.files.key_file import parse_key_file
from tests.support.alias_bombs import BOMBS

pytestmark = pytest.mark.land

NAMES = st.sampled_from(["a", "b", "c", "0", "1", "2", "01", "x/y", ""])
NODES = st.recursive(
    st.sampled_from(["text", "0", "a/b", "", None]),
    lambda children: st.lists(children, max_size=3) | st.dictionaries(NAMES, children, max_size=3),
    max_leaves=5,
)
TREES = st.dictionaries(NAMES, NODES, max_size=3) | st.lists(NODES, max_size=3)


def read(text, syntax="yaml"):
    return parse_key_file(text.encode(), "tree", syntax)


def values_of(text, syntax="yaml"):
    return {name.decode(): value.decode() for name, value in read(text, syntax).values.items()}


def leaves(node, *path):
    if isinstance(node, str):
        yield "/".join(path), node
    else:
        for part, child in node.items() if isinstance(node, dict) else enumerate(node):
            yield from leaves(child, *path, str(part))


@pytest.mark.parametrize(
    ("syntax", "text"),
    [
        ("yaml", "a: {b: {}, c: [], d: ~, e: [x, null], f: 1}"),
        ("yaml", "a:\n  b:\n  c: # none\n  d:\n  e:\n  - x\n  -\n  f: 1"),
        ("json", '{"a": {"b": {}, "c": [], "d": null, "e": ["x", null], "f": 1}}'),
        ("toml", '[a]\nc = []\nd = {}\ne = ["x", {}]\nf = 1\n[a.b]'),
    ],
    ids=["yaml", "yaml without values", "json", "toml"],
)
def test_a_warning_names_what_gives_no_key(syntax, text):
    assert values_of(text, syntax) == {"a/e/0": "x", "a/f": "1"}
    (warning,) = read(text, syntax).warnings
    assert sorted(warning.partition("no key: ")[2].split(", ")) == ['"a/b"', '"a/c"', '"a/d"', '"a/e/1"']


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("{}", "the file gives no keys"),
        (json.dumps({f"a{n}": None for n in range(WARNED_NAMES_MAX + 2)} | {"b": 1}), '"a49" and 2 more'),
    ],
    ids=lambda text: text[-20:],
)
def test_warnings(text, warning):
    warnings = read(text).warnings
    assert warnings[-1].endswith(warning)
    assert "secret" not in str(warnings)


@pytest.mark.parametrize(
    "text",
    [
        "a: &a {b: c}\nd: *a\ne: [*a, *a]",
        "a: &a b\nc: *a\n&d e: f\ng: *d",
        "a: &a {b: c, d: {e: f}}\ng:\n  b: own\n  <<: *a\n  d: {h: own}",
        "a: &a {b: first}\nc: &c {b: second, d: second}\ne: {<<: [*a, *c]}",
        "a: &a {b: c}\nd: &d {<<: *a, e: f}\ng: {<<: *d, b: own}",
        "a: {<<: &a {b: &b [c]}, b: own}\nd: *a\ne: *b",
        "a: &a [{b: c}, {d: e}]\nf: {<<: *a}",
        "a: &a {b: c}\n'<<': *a",
    ],
)
def test_aliases_and_merges_give_what_pyyaml_gives(text):
    assert values_of(text) == dict(leaves(yaml.safe_load(text)))
    assert not read(text).warnings


def test_an_alias_has_the_text_of_the_latest_anchor():
    text = "a: &a 010\nb: *a\nc: &a [&a no]\nd: *a\ne: &e\n  f: ''\ng: {<<: *e}"
    assert values_of(text) == {"a": "010", "b": "010", "c/0": "no", "d": "no", "e/f": "", "g/f": ""}


@pytest.mark.release
@pytest.mark.parametrize("name", BOMBS)
def test_aliases_that_repeat_too_much_are_refused(name, monkeypatch):
    monkeypatch.setattr(yaml_aliases, "REPEATED_TOKENS_MAX", 50_000)  # for speed
    with pytest.raises(FileError, match=r"the limit for .*aliases|inside its own anchor"):
        read(BOMBS[name])


def test_levels_count_after_aliases_are_expanded():
    def chain(levels):
        return "- &a0 x\n" + "".join(f"- &a{level + 1} [*a{level}]\n" for level in range(levels - 1))

    assert len(read(chain(LEVELS_MAX)).values) == LEVELS_MAX
    with pytest.raises(FileError, match="nested too deeply"):
        read(chain(LEVELS_MAX + 1))


@pytest.mark.parametrize(
    "text",
    [
        '// note\n{"a": "//b", "c": ["/* d */"]}',
        '/* a\n * note */ {"a": "//b", /* note */ "c": ["/* d */"]} // note',
        '/* a\n--- b\n*/ {"a": "//b", /*\n---\n*/ "c": ["/* d */"]}',
        '{ // note\n"a" /**/ : "//b", # note\n"c": ["/* d */",],\n// "e": 1\n}',
    ],
)
def test_json_with_comments(text):
    assert values_of(text, "json") == {"a": "//b", "c/0": "/* d */"}


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("[1, null]", {"0": "1"}),
        ("[null]", {}),
        ('[[], {}, {"a": null, "b": true}]', {"2/b": "true"}),
        (r'[-1.50, "\ud83d\ude00"]', {"0": "-1.50", "1": "\U0001f600"}),
        ("\t[\n\tfalse,\n\tnull,\n]", {"0": "false"}),
        ("[8080, // http\n 8443, /* unset */ null] // end", {"0": "8080", "1": "8443"}),
    ],
)
def test_a_json_list(text, values):
    assert values_of(text, "json") == values


JSON_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda values: st.lists(values) | st.dictionaries(st.sampled_from("ab"), values),
    max_leaves=8,
)


@pytest.mark.release
@settings(deadline=None)
@given(st.lists(JSON_VALUES, max_size=3), st.sampled_from([None, 2, "\t"]), st.booleans())
def test_a_json_list_gives_the_same_values_as_in_an_object(items, indent, ensure_ascii):
    text = json.dumps(items, indent=indent, ensure_ascii=ensure_ascii)
    nested = {f"a/{name}": value for name, value in values_of(text, "json").items()}
    assert nested == values_of(f'{{"a": {text}}}', "json")


def test_toml():
    text = r"""
        # "note" 1979-05-27
        title = "a: b"
        "a.b".c = 'C:\new'
        1979-05-27 = '''
it's 07:32:00'''
        [[servers]]
        ports = [0x50, 1_000]
        [[servers]]
        on = { tls = true }
    """
    assert values_of(text, "toml") == {
        "title": "a: b",
        "a.b/c": "C:\\new",
        "1979-05-27": "it's 07:32:00",
        "servers/0/ports/0": "80",
        "servers/0/ports/1": "1000",
        "servers/1/on/tls": "true",
    }
    assert values_of('title = "a: b"', "toml") == {"title": "a: b"}


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ('a = {\n  b = "c: d", # note\n  e = {\n f = 1, },\n}', {"a/b": "c: d", "a/e/f": "1"}),
        ("[a]\nb = [{ c = 1, }]", {"a/b/0/c": "1"}),
        (r'"\x61" = "\e[0m \xe9"', {"a": "\x1b[0m \xe9"}),
    ],
)
def test_toml_1_1(text, values):
    assert values_of(text, "toml") == values


@pytest.mark.parametrize(
    "typed",
    [
        *("1.10", "1e400", "inf", "-inf", "nan", "1979-05-27", "07:32:00.5"),
        *("1979-05-27T07:32:00.123456789Z", "1979-05-27 07:32:00", "1979-05-27t07:32:00-07:00"),
        *("07:32", "1979-05-27 07:32", "1979-05-27T07:32Z", "1979-05-27T07:32-07:00"),
    ],
)
def test_toml_keeps_floats_and_dates_as_typed(typed):
    assert values_of(f"a = {typed} # note\nb = [{typed},{typed}]", "toml") == dict.fromkeys(
        ("a", "b/0", "b/1"), typed
    )


@settings(deadline=None)
@given(st.lists(st.sampled_from(['"', "'", '""', "''", "#", "\\\\", " 1979-05-27 ", "\n"])).map("".join))
def test_quotes_in_toml_hide_no_date_and_change_no_string(content):
    for quotes in ('"', "'", '"""', "'''"):
        text = f"a = {quotes}{content}{quotes}\nb = 07:32:00"
        try:
            expected = tomllib.loads(text)["a"]
        except tomllib.TOMLDecodeError:
            continue
        assert values_of(text, "toml") == {"a": expected, "b": "07:32:00"}


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("[a]", {"0": "a"}),
        ("[[a]]\n---\n", {"0/0": "a"}),
        ("- a = 1", {"0": "a = 1"}),
        ("a=b: c", {"a=b": "c"}),
        ("[//host/share,\n b]", {"0": "//host/share", "1": "b"}),
        ("[1, //host/share\n]", {"0": "1", "1": "//host/share"}),
        ("[1, /*/a, /b/*/]", {"0": "1", "1": "/*/a", "2": "/b/*/"}),
        ("[1, null, a]", {"0": "1", "2": "a"}),
        ('{"a": "/*"}\n--- # */', {"a": "/*"}),
        ("[/*, b]", {"0": "/*", "1": "b"}),
        ("a: Null\nb: 'null'\nnull: &unused 1", {"b": "null", "null": "1"}),
    ],
)
def test_yaml_that_resembles_toml_or_json_keeps_its_keys(text, values):
    assert values_of(text) == values


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("a: 1\nb: *secret", "line 2: no anchor precedes"),
        ("a: &secret b\n*secret : c", "line 2: an alias cannot be a name"),
        ("a: &a secret\n<<: *a", "line 2: << needs a map"),
        ("a: 1\n<<: {port:secret}", "line 2: a name in braces has no value"),
        ("a: 1\n<<: [{a: &a {port:secret}}]\nb: *a", "line 2: a name in braces has no value"),
        ("a: 1\n<<: [secret]", "line 2: << needs a map"),
        ("<<: {a: 1}\n<<: {b: secret}", "line 2: duplicate key <<"),
        ("a: 1\n<<: {a: 2, a: secret}", 'line 2: duplicate key "a"'),
        ("a: &a {b: secret}\nc: {<<: *a, d: 1, d: 2}", 'line 2: duplicate key "c/d"'),
        ("a: 1\npassword: &secret\n", "line 2: .*put text that begins with & in quotes"),
        ("http: {routers: {a: {rule: secret, tls: {}}}}", "line 1: .*pass --format=traefik"),
        (f"http: {{routers: {{a: {{middlewares: {list(range(11))}}}}}}}", "line 1: .*pass --format=traefik"),
        ("prefix: /app/\nkeys: {a: secret}", "line 1: .*pass --format=dump"),
        ("[" * 100_000, ".*nested too deeply"),
    ],
    ids=lambda text: ascii(text[-24:]),
)
def test_errors_in_yaml(text, error):
    assert_refused(text, "yaml", error)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('{"a": null,\n"a": "secret"}', 'line 2: duplicate key "a"'),
        ('{"a": 1 /* secret', "line 1: invalid JSON: .*write a comment as"),
        ('/* a\nb */\n{"a": [1,,]}', "line 3: invalid JSON"),
        ('{"a": NaN}', "line 1: invalid JSON: it has no NaN"),
        ("[NaN, null]", "line 1: invalid JSON: it has no NaN"),
        ("[80 443]", "line 1: invalid JSON: expected a comma"),
        ("a: secret", "line 1: invalid JSON"),
        ("```json\n{}\n```", "line 1: .*Markdown fence"),
        ("{\u201ca\u201d: 1}", "line 1: .*straight double quotes"),
        ('{"a":\xa01}', "line 1: .*invisible character"),
        ("// note\n", "line 1: the file is empty"),
        ("[" * 100_000, ".*nested too deeply"),
    ],
    ids=lambda text: ascii(text[-24:]),
)
def test_errors_in_json(text, error):
    assert_refused(text, "json", error)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("# note\n", "line 1: the file is empty"),
        ("```toml\na = 1\n```", "line 1: .*Markdown fence"),
        ("title = Note: secret", "line 1: invalid TOML: .*quotes"),
        ("a = 1\nb =\u00a0'secret'", "line 2: invalid TOML: .*invisible"),
        ("[a]\nb = secret", "line 2: invalid TOML: .*quotes"),
        ("a = 1\na = 'secret'\n", "line 2: invalid TOML: .*duplicate"),
        ("a = {\nb = 'secret',\n\n", "line 2: invalid TOML"),
        ("a = 1\nb = 1979-02-30", "line 2: invalid TOML: invalid date"),
        ("'a/b' = 1\na.b = 'secret'", 'duplicate key "a/b"'),
        ("a = " + "9" * 5000, "invalid TOML: .*too many digits"),
        ("a = 0x" + "f" * 5000, "invalid TOML: .*too many digits"),
        ("a = " + "[" * 100_000, ".*nested too deeply"),
        ("a = " + "[" * LEVELS_MAX + "]" * LEVELS_MAX, ".*nested too deeply"),
        ("a" + '."b"' * 2000 + " = secret", ".*nested too deeply"),
    ],
    ids=lambda text: ascii(text[-24:]),
)
def test_errors_in_toml(text, error):
    assert_refused(text, "toml", error)


def assert_refused(text, syntax, error):
    with pytest.raises(FileError, match=f"^{error}") as raised:
        read(text, syntax)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("rules: {0.0.0.0/0: deny}", 'do not read back: "rules/0.0.0.0/0"'),
        ("a: {'': ''}", 'do not read back: "a/"'),
        ("shards: {1: west, 0: east}", 'as lists: "shards/"'),
        ("debug: false", 'converts it: "debug"'),
    ],
)
def test_a_warning_names_what_would_not_read_back(text, warning):
    (found,) = read(text).warnings
    assert found.endswith(warning)


def test_shapes_that_read_back_get_no_warning():
    assert not read("a: {0: b, 2: c}\nd: {0: e, f: g}\nh: {00: i}\nj: [[1], {k: 'false'}]\nl: true").warnings


@given(TREES, st.sampled_from(["yaml", "json"]))
@settings(max_examples=150, deadline=None)
def test_a_tree_reads_back_unless_a_warning_says_otherwise(tree, syntax):
    file = read(json.dumps(tree), syntax)
    entries = {name: SimpleNamespace(value=value.decode()) for name, value in file.values.items()}
    assert file.warnings or _nest(entries, 0) == tree
