"""The formats of `apply --format` and the warnings about prefixes, without a server."""

import json
import os
import tracemalloc

import pytest
import yaml

from etcdpy.commands.commandline.parser import parse
from etcdpy.commands.ctl.commands import ROOT
from etcdpy.commands.ctl.files.request import read_target
from etcdpy.foundation import env_file
from etcdpy.foundation.text_input import FileError
from etcdpy.foundation.yaml_events import LEVELS_MAX
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.tools.files import key_file
from etcdpy.tools.files.formats import folder, tree
from etcdpy.tools.files.formats.content import FILE_BYTES_MAX, SizeLimit
from etcdpy.tools.files.key_file import parse_key_file, read_key_file
from tests.deploy.manifests import DEPLOY

VALUES = {b"db/port": b"010", b"motd": "gr\u00fc\u00df\n%USER".encode(), b"none": b""}
# The fields are those of etcdctl 3.7, and of `Entry` in Consul's command/kv/impexp.
ETCDCTL = (
    '{"header":{"cluster_id":14841639068965178418,"member_id":1,"revision":5,"raft_term":2},"kvs":['
    '{"key":"ZGIvcG9ydA==","create_revision":2,"mod_revision":2,"version":1,"value":"MDEw"},'
    '{"key":"bG9jaw==","create_revision":3,"mod_revision":3,"version":1,"value":"dg==","lease":7587},'
    '{"key":"bW90ZA==","create_revision":4,"mod_revision":4,"version":1,"value":"Z3LDvMOfCiVVU0VS"},'
    '{"key":"bm9uZQ==","create_revision":5,"mod_revision":5,"version":1}],"count":4}\n'
)
ENTRIES = (("db/port", "MDEw"), ("motd", "Z3LDvMOfCiVVU0VS"), ("none", ""))
CONSUL = json.dumps([{"key": key, "flags": 0, "value": value} for key, value in ENTRIES], indent="\t")
SAMPLES = (
    ("yaml", "# note\n---\ndb:\n  port: 010 # note\nmotd: |-\n  gr\u00fc\u00df\n  %USER\nnone: ''\n"),
    ("json", '{\n"db": {"port": "010"},\n"motd": "gr\u00fc\u00df\\n%USER", "none": "", "no keys": {}}'),
    ("env", '# note\n\nexport db/port = 010 # note\nmotd="gr\u00fc\u00df\n%USER"\nnone= # note\n'),
    ("etcdctl", ETCDCTL),
    ("consul", CONSUL),
)
each_sample = pytest.mark.parametrize(("form", "text"), SAMPLES, ids=[form for form, _ in SAMPLES])


def read(data, form):
    """Parse a format, or a tree if `form` is a syntax."""
    return parse_key_file(data, "tree", form) if form in ("yaml", "json") else parse_key_file(data, form)


@each_sample
def test_files_as_people_save_them(form, text):
    for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"):
        for newline in ("\n", "\r\n", "\r"):
            for saved in (text.rstrip(), f"\n{text}\n\n"):
                assert read(saved.replace("\n", newline).encode(encoding), form).values == VALUES


@each_sample
def test_the_error_for_another_format_names_the_flag(form, text):
    for other in {"dump", "env", "etcdctl", "consul"} - {form}:
        with pytest.raises(FileError, match=f"read with --format={other}"):
            parse_key_file(text.encode(), other)


@pytest.mark.parametrize(("form", "text"), SAMPLES[-2:], ids=["etcdctl", "consul"])
def test_a_truncated_export_is_refused(form, text):
    for end in range(len(text.rstrip())):
        with pytest.raises(FileError):
            parse_key_file(text[:end].encode(), form)


def test_numbers_of_a_rewritten_export():
    text = b'{"kvs": [{"key": "YQ==", "value": "Yg==", "lease": 0.0}], "more": false, "count": "1"}'
    assert parse_key_file(text, "etcdctl").values == {b"a": b"b"}


def test_lines_that_only_resemble_mistakes():
    text = b'A=C:\\apps\\\nB=host=a port=1\nexport C="a b=1" # c=2\nD="AAAA\nBB=="\nexport E=1 # b=2 \\\n'
    values = [b"C:\\apps\\", b"host=a port=1", b"a b=1", b"AAAA\nBB==", b"1"]
    assert list(parse_key_file(text, "env").values.values()) == values


@pytest.mark.parametrize(("syntax", "write"), [("json", json.dumps), ("yaml", yaml.safe_dump)])
def test_the_items_of_a_list_are_numbered(syntax, write):
    items = ["x", {"url": "\U0001f600", "none": []}, [], [1, ""]]
    expected = {b"0": b"x", b"1/url": "\U0001f600".encode(), b"3/0": b"1", b"3/1": b""}
    assert parse_key_file(write(items).encode(), "tree", syntax).values == expected
    nested = parse_key_file(write({"a": items}).encode(), "tree", syntax).values
    assert nested == {b"a/" + name: value for name, value in expected.items()}


@pytest.mark.parametrize("syntax", ["yaml", "json"])
def test_lists_count_as_levels(syntax):
    deepest = b"[" * LEVELS_MAX + b'"x"' + b"]" * LEVELS_MAX
    assert parse_key_file(deepest, "tree", syntax).values == {b"/".join([b"0"] * LEVELS_MAX): b"x"}
    with pytest.raises(FileError, match="nested too deeply"):
        parse_key_file(b"[" + deepest + b"]", "tree", syntax)


@pytest.mark.parametrize("name", ["helm/etcdpy/values.yaml", "prometheus/alerts.yml"])
def test_our_own_configuration_is_a_tree(name):
    def leaves(node, *path):
        if isinstance(node, str):
            yield "/".join(path).encode(), node.encode()
        else:
            for part, child in node.items() if isinstance(node, dict) else enumerate(node):
                yield from leaves(child, *path, str(part))

    data = (DEPLOY / name).read_bytes()
    assert read(data, "yaml").values == dict(leaves(yaml.load(data, yaml.BaseLoader)))


def test_a_flag_chooses_a_document(tmp_path):
    def values(number):
        return target_of(
            tmp_path / "file", f"--format=tree --syntax=yaml --dest-prefix=/app/ --document={number}"
        ).file.values

    (tmp_path / "file").write_text('{"a": 1}\n---\n# empty\n---\nb: [2]\n---\nc: &anchor 3\n---\n')
    assert (values(1), values(2)) == ({b"a": b"1"}, {b"b/0": b"2"})
    with pytest.raises(CommandError, match="no document 4; the file has 3"):
        values(4)
    (tmp_path / "file").write_text("a: 1\n---\n" + "[" * 100_000)
    with pytest.raises(CommandError, match="nested too deeply"):
        values(1)


def test_a_dollar_that_other_programs_replace_needs_single_quotes():
    for value in ("$secret", "a${secret}", '"${secret}"', "secret$$", r'"secret\$"'):
        with pytest.raises(FileError, match=r"^line 2: .*single quotes") as raised:
            read(f"A=1\nB={value}".encode(), "env")
        assert "secret" not in str(raised.value)
    file = read(b"A='$a'\nB= '${b}'\nC=5$\nD=$5\nE=1 # $e", "env")
    assert list(file.values.values()) == [b"$a", b"${b}", b"5$", b"$5", b"1"]


def test_values_of_an_env_file():
    text = b"A='${HOME}'\nB='C:\\new'\nC=#fff\nD=a=b\nE=\"a\\tb # c\"\nF=\"C:\\\\new\"\n"
    values = [b"${HOME}", rb"C:\new", b"#fff", b"a=b", b"a\tb # c", rb"C:\new"]
    assert list(parse_key_file(text, "env").values.values()) == values


@pytest.mark.parametrize(
    ("form", "text", "error"),
    [
        ("yaml", "# note\n", "line 1: the file is empty"),
        ("yaml", "a:\n- #secret\n", "line 2: the value is read as a comment"),
        ("yaml", "a:\n- b:\u00a0secret\n", "line 2: .*invisible"),
        ("yaml", "a/0: secret\na: [secret]\n", 'line 2: duplicate key "a/0"'),
        ("yaml", "[secret]: 1\n", "line 1: a name must be text"),
        ("yaml", "a: " + "[" * 100_000, "line 1: .*nested too deeply"),
        ("json", '{"a": ' + "[ " * 100_000, "line 1: .*nested too deeply"),
        ("yaml", "a/b: secret\na:\n  b: secret\n", 'line 3: duplicate key "a/b"'),
        ("yaml", "a: {b: 1}\na: {c: 2}\n", 'line 2: duplicate key "a"'),
        ("yaml", "a: 1\n---\nb: 2\n", "line 3: a second document .*--document=N"),
        ("yaml", "a: 1\n// old: secret\n", "line 2: a comment must"),
        ("yaml", "{a: 1, /* note */ b: 1}", "line 1: a comment must"),
        ("yaml", "a:\n\u00a0\u00a0b: 1\n", "line 2: .*invisible"),
        ("yaml", "{\u201ca\u201d: 1}", "line 1: .*curved quotes"),
        ("yaml", "a:\n  b:\u00a0secret\n  c: 1\n", "line 2: .*invisible"),
        ("yaml", "a:\n  b:secret\n", "line 2: .*a space after the colon"),
        ("yaml", "a: 1\nb: {secret}\n", "line 2: a name in braces has no value"),
        ("yaml", "a: {b:secret, c:1}\n", "line 1: a name in braces has no value"),
        ("yaml", "a: {b: one,secret}\n", "line 1: a name in braces has no value"),
        ("yaml", "{a: " * 100_000, "line 1: .*nested too deeply"),
        ("json", '{"a": ' * 100_000, "line 1: .*nested too deeply"),
        ("env", "# note\n", "line 1: the file is empty"),
        ("env", "A=1\n\n\nsecret\n", "line 4: expected NAME=value"),
        ("env", "A=1\nB: secret\n", "line 2: expected NAME=value"),
        ("env", "A=1\nB # a=secret\n", "line 2: expected NAME=value"),
        ("env", "A=1\nA=secret\n", 'line 2: duplicate key "A"'),
        ("env", 'A="1\n2"\nB="secret\nC="3"\n', "line 3: the quotes are not closed"),
        *(("env", f"{name}=secret", "line 1: expected a name") for name in ("", ";A", "//A", "set A", '"A"')),
        ("env", "A:=secret\n", "line 1: expected a name"),
        ("env", "A=one \\\n  b=secret\n", "line 1: a backslash does not continue"),
        ("env", "export A=1 B=secret\n", "line 1: .*a line of its own"),
        ("env", "A=AAAA\nsecret==\n", "line 2: .*rest of a value"),
        ("env", 'A="secret\nB=1\nC="#fff"\n', "line 1: the quotes are not closed"),
        ("env", "A='C:\\secret\\'\nB=1\n# the users'\n", "line 1: .*escapes the closing quote"),
        ("env", "A= #secret\n", "line 1: the value is read as a comment"),
        ("env", "A=\u201csecret\u201d\n", "line 1: .*curved quote"),
        ("env", 'A="C:\\secret\\new"\n', "line 1: .*use single quotes"),
        ("env", "A=1\nB\0=\0", "line 2: the character U.0000"),
        ("env", 'A=1\nB="' + "x" * env_file.QUOTED_LETTERS_MAX + '"', "line 2: the quotes do not end within"),
        ("etcdctl", "/key\nsecret\n", "line 1: .*etcdctl get -w json"),
        ("etcdctl", ETCDCTL.replace('"count":4', '"more":true'), "line 1: .*without --limit"),
        ("etcdctl", ETCDCTL.replace('"count":4', '"count":5'), "line 1: the list is incomplete"),
        ("etcdctl", '{"header":{},"count":3}', "line 1: .*--count-only"),
        ("etcdctl", '{"header":{}}', "the export has no keys"),
        ("etcdctl", '{"kvs":[{"key":"YQ=="}],"count":1}', "no key .*--keys-only"),
        ("etcdctl", ETCDCTL * 2, "line 2: text follows"),
        ("etcdctl", ETCDCTL.replace("value", "Value", 1), 'line 1: unknown field "Value"'),
        ("etcdctl", ETCDCTL.replace("bG9jaw==", "bW90ZA=="), 'line 1: duplicate key "motd"'),
        ("etcdctl", '{"header":' + '{"revision":' * 100_000, "line 1: .*nested"),
        ("consul", "[]", "the export has no keys"),
        ("consul", '[{"key": "a/", "value": null}]', "no key in the export has a value"),
        ("consul", '[{"key": "a"}]', "line 1: the field value is missing"),
        ("consul", '[{"key": "", "value": "YQ=="}]', "line 1: the field key is missing"),
        ("consul", CONSUL.replace("MDEw", "secret!"), "line 5: invalid base64"),
        ("consul", CONSUL.replace('"MDEw"', "5432"), "line 5: .*must be a string"),
        ("consul", "// note\n" + CONSUL, "line 1: .*no comments"),
        ("consul", "[" * 100_000, "line 1: expected an object"),
    ],
    ids=lambda text: ascii(text[-24:]),
)
def test_errors_name_the_cause_and_no_value(form, text, error):
    with pytest.raises(FileError, match=f"^{error}") as raised:
        read(text.encode(), form)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("form", key_file.FORMATS)
def test_the_size_limit(form, tmp_path):
    with (tmp_path / "large").open("wb") as file:
        file.truncate(FILE_BYTES_MAX + 1)
    with pytest.raises(CommandError, match=r"too large: .* 256 MiB"):
        read_key_file(str(tmp_path) if form == "dir" else file.name, form)


def test_the_size_limit_counts_repeated_names_and_linked_files(tmp_path, monkeypatch):
    for module in (tree, folder):
        monkeypatch.setattr(module, "FILE_BYTES_MAX", 1000)
    with pytest.raises(FileError, match="too large"):
        parse_key_file(b"x" * 400 + b": {a: 1, b: 2, c: 3}", "tree", "yaml")
    for items in (b"[1, 2, 3]", b"[[], [], []]"):
        with pytest.raises(FileError, match="too large"):
            parse_key_file(b"x" * 400 + b": " + items, "tree", "yaml")
    (tmp_path / "a").write_bytes(bytes(600))
    (tmp_path / "b").symlink_to("a")
    with pytest.raises(CommandError, match="too large"):
        read_key_file(str(tmp_path), "dir")


@pytest.mark.release
@pytest.mark.parametrize("form", ["dump", "dir"])
def test_a_small_file_needs_little_memory(form, tmp_path):
    (tmp_path / "small").write_text("keys: {a: b}")
    tracemalloc.start()
    try:
        read_key_file(str(tmp_path if form == "dir" else tmp_path / "small"), form)
        assert tracemalloc.get_traced_memory()[1] < FILE_BYTES_MAX // 4
    finally:
        tracemalloc.stop()


def publish(volume, version, files):
    """Write a version of a ConfigMap in the layout of the kubelet's AtomicWriter."""
    for name, content in files.items():
        (volume / version / name).parent.mkdir(parents=True, exist_ok=True)
        (volume / version / name).write_bytes(content)
    (volume / "..data_tmp").symlink_to(version)
    (volume / "..data_tmp").replace(volume / "..data")
    for name in os.listdir(volume / version):
        if not (volume / name).is_symlink():
            (volume / name).symlink_to(f"..data/{name}")


def test_a_mounted_config_map(tmp_path):
    publish(tmp_path / "volume", "..1", {"a": b"\xff\xfe\r\n", "db/port": b"", "db/.old": b"1"})
    (tmp_path / "link").symlink_to("volume")
    file = read_key_file(str(tmp_path / "link"), "dir")
    assert file.values == {b"a": b"\xff\xfe\r\n", b"db/port": b""}
    assert file.skipped == {b"..1", b"..data", b"db/.old"}


def test_an_empty_folder_gets_a_warning(tmp_path):
    (tmp_path / "a").touch()
    (tmp_path / "b" / "c").mkdir(parents=True)
    assert read_key_file(str(tmp_path), "dir").warnings == ['empty folders give no key: "b/c/"']


@pytest.mark.parametrize(
    ("name", "flags", "text", "values"),
    [
        ("a.toml", "", "[server]\n", {}),
        ("a.YML", "--format=tree", "[server]\n", {b"0": b"server"}),
        ("a.toml", "--syntax=yaml", "[server]\n", {b"0": b"server"}),
        ("a.jsonc", "--format=tree", "[1 /* a */]", {b"0": b"1"}),
        ("a.conf", "--format=tree --syntax=toml", 'a = "b: c"', {b"a": b"b: c"}),
        (".env", "", "a=b: c", {b"a": b"b: c"}),
        ("a.env", "", "a=b: c", {b"a": b"b: c"}),
        ("a.yaml", "", '{"keys": {a: b}}', {b"a": b"b"}),
    ],
)
def test_the_suffix_or_a_flag_chooses_the_parser(name, flags, text, values, tmp_path):
    (tmp_path / name).write_text(text)
    assert target_of(tmp_path / name, f"{flags} --dest-prefix=/app/").file.values == values


def test_an_empty_key_in_toml_is_refused(tmp_path):
    (tmp_path / "file").write_text('"" = 1')
    with pytest.raises(CommandError, match="file: the name and the prefix are both empty"):
        target_of(tmp_path / "file", "--format=tree --syntax=toml --dest-prefix=")


def test_two_versions_of_a_config_map_are_not_mixed(tmp_path, monkeypatch):
    def read(_limit, file):
        publish(tmp_path, "..2", {"host": b"2", "password": b"2"})
        return file.read()

    publish(tmp_path, "..1", {"host": b"1", "password": b"1"})
    monkeypatch.setattr(SizeLimit, "read", read)
    with pytest.raises(CommandError, match="updated while it was being read"):
        read_key_file(str(tmp_path), "dir")


def doubling_links(path):
    for level in range(40):
        (path / str(level)).mkdir(parents=True)
        for name in "ab" if level else "":
            (path / str(level - 1) / name).symlink_to(f"../{level}")


@pytest.mark.parametrize(
    ("create", "error"),
    [
        (lambda path: path.symlink_to("../keys2"), '"x" is a link that leaves the folder'),
        (lambda path: path.symlink_to(".."), "leaves the folder"),
        (lambda path: path.symlink_to("."), "a folder that contains it"),
        (lambda path: path.symlink_to("x"), "broken link"),
        (lambda path: path.symlink_to("missing"), "broken link"),
        (lambda path: os.mkfifo(path), "neither a regular file"),
        pytest.param(lambda path: path.mkdir(), "has no files", id="empty"),
        pytest.param(
            lambda path: path.joinpath(*"x" * LEVELS_MAX).mkdir(parents=True), "nested too deeply", id="deep"
        ),
        (doubling_links, "more than 100 names"),
    ],
)
def test_refused_folders(create, error, tmp_path):
    (tmp_path / "keys").mkdir()
    (tmp_path / "keys2").touch()
    create(tmp_path / "keys" / "x")
    with pytest.raises(CommandError, match=error):
        read_key_file(str(tmp_path / "keys"), "dir")


def target_of(path, flags):
    invocation = parse(ROOT, ["apply", str(path), *flags.split()])
    return read_target(invocation.arguments, invocation.options)


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("", "pass --format=dir"),
        ("--exact", "--exact needs --format=tree"),
        ("--document=1", "needs --format=tree"),
        ("--format=tree --document=0", "counts from 1"),
        ("--format=tree --dest-prefix=/app/", "has no suffix .*--syntax=yaml"),
        ("--syntax=toml", "takes --syntax=yaml or --syntax=json$"),
        ("--format=consul --syntax=json", "takes no --syntax"),
        ("--format=yaml", "must be one of"),
        *((f"--format={form}", "needs a prefix") for form in ("tree", "env", "dir")),
        *((f"--format={form} --prune", "needs --dest-prefix") for form in ("etcdctl", "consul")),
    ],
)
def test_refused_flags(flags, error, tmp_path):
    with pytest.raises(CommandError, match=error):
        target_of(tmp_path, flags)


def test_a_key_that_the_export_has_is_not_pruned(tmp_path):
    (tmp_path / "file").write_text(CONSUL)
    with pytest.raises(CommandError, match="would write db/port to db/db/port, and delete"):
        target_of(tmp_path / "file", "--format=consul --prune --dest-prefix=db/")
    (tmp_path / "file").write_text(CONSUL.replace("motd", "port"))
    assert target_of(tmp_path / "file", "--format=consul --prune --dest-prefix=db/").value_of(b"db/port")


@pytest.mark.parametrize(
    ("text", "flags", "warning"),
    [
        ("keys: {a: b}", "--prune --dest-prefix=/app/", ""),
        ("keys: {a: b}", "--dest-prefix=/", ""),
        ("keys: {/app/a: b}", "--dest-prefix=/copy", ""),
        (CONSUL, "--format=consul", ""),
        ("prefix: /app/\nkeys: {a: b, /c: d}", "", "/c becomes /app//c"),
        ("prefix: /\nkeys: {a: b, /c: d}", "", "/c becomes //c"),
        ("prefix: app/\nkeys: {a: b, app/c: d}", "--dest-prefix=new/", "app/c becomes new/app/c"),
        ("db/: {a: b}", "--format=tree --dest-prefix=/app/", 'read back: "db/"'),
        ("a: []", "--format=tree --dest-prefix=/app/", "in one key, with `put KEY < FILE`"),
        ("app: {a: b}", "--format=tree --dest-prefix=/app/", "app/a becomes /app/app/a"),
    ],
    ids=lambda text: ascii(text[-24:]),
)
def test_warnings(text, flags, warning, tmp_path, capsys):
    (tmp_path / "file.yaml").write_text(text)
    target_of(tmp_path / "file.yaml", flags)
    errors = capsys.readouterr().err
    assert warning in errors if warning else not errors


@pytest.mark.parametrize(
    ("text", "flags", "problem"),
    [
        ("keys: {a: b}", "--dest-prefix=/app//", "contains //"),
        ("prefix: /app/\nkeys: {/app/c: d}", "--dest-prefix=/app/", "/app/c becomes /app//app/c"),
        (CONSUL.replace("db/port", "/db"), "--format=consul --dest-prefix=/old/", "/db becomes /old//db"),
        ("a=b", "--format=env --dest-prefix=", "the prefix is empty"),
        ("prefix: /app/\nkeys: {a: b}", "--dest-prefix=", "the prefix is empty"),
        ("keys: {/a: b, c: d}", "--dest-prefix=/app", "c becomes /appc"),
        ("prefix: /app/\nkeys: {a: b}", "--dest-prefix=/shop", "/app/a becomes /shopa"),
        ("prefix: /app\nkeys: {/a: b}", "--dest-prefix=/shop/", "/app/a becomes /shop//a"),
    ],
    ids=lambda text: ascii(text[-24:]),
)
def test_a_destination_that_looks_mistyped_has_to_be_asked_for(text, flags, problem, tmp_path):
    (tmp_path / "file.yaml").write_text(text)
    with pytest.raises(CommandError, match=problem):
        target_of(tmp_path / "file.yaml", flags)
    target = target_of(tmp_path / "file.yaml", f"{flags} --allow-any-prefix")
    assert target.prefix == flags.rpartition("=")[2].encode()
