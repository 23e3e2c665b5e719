"""Standard input is split and trimmed at the same characters as in etcdctl."""

import io
import subprocess
import sys

import pytest

from etcdpy.commands.commandline.go_text import split_words, trim_space, unquote
from etcdpy.commands.ctl import txn
from etcdpy.operations.invocation.errors import CommandError
from tests.support.programs import clean_environment

ASCII_SPACES = "\t\f\r "
OTHER_SPACES = "\v\x85\xa0\u1680\u2000\u200a\u2028\u2029\u202f\u205f\u3000"
NOT_SPACES = "\x1c\x1d\x1e\x1f\u200b\ufeff"


@pytest.mark.release
@pytest.mark.parametrize("letter", ASCII_SPACES + OTHER_SPACES + NOT_SPACES, ids=ascii)
def test_only_ascii_spaces_separate_the_words_of_an_operation(letter):
    request = txn.parse_operation(f"del a{letter}z").request_delete_range
    expected = (b"a", b"z") if letter in ASCII_SPACES else (f"a{letter}z".encode(), b"")
    assert (request.key, request.range_end) == expected


@pytest.mark.parametrize("letter", ASCII_SPACES + OTHER_SPACES, ids=ascii)
def test_all_spaces_of_go_are_trimmed_and_separate_fields(letter):
    assert trim_space(f"{letter}a{letter}b{letter}") == f"a{letter}b"
    compare = txn.parse_compare(f'value({letter}"k"){letter}={letter}"v"')
    assert (compare.key, compare.value) == (b"k", b"v")


@pytest.mark.parametrize("letter", NOT_SPACES, ids=ascii)
def test_other_characters_are_kept(letter, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.StringIO(f"del a{letter}\n{letter}\n\n"))
    assert list(txn._read_block(txn.read_lines())) == [f"del a{letter}", letter]
    assert split_words(f"watch {letter}") == ["watch", letter]
    with pytest.raises(CommandError, match="malformed comparison"):
        txn.parse_compare(f'value("k"){letter}= "v"')


@pytest.mark.parametrize(
    "escape", [r"\x 1", r"\x1 ", r"\x+1", r"\u0_41", r"\ 11", "\\x\u0664\u0661", r"\400"]
)
def test_an_escape_has_only_ascii_digits(escape):
    with pytest.raises(ValueError, match="bad escape"):
        unquote(f'"{escape}"')


def run(command, endpoint, *arguments, stdin=b""):
    environment = clean_environment() | {"PYTHONIOENCODING": "utf-8:strict"}
    arguments = [*command, f"--endpoints={endpoint}", *arguments]
    return subprocess.run(arguments, input=stdin, env=environment, capture_output=True, timeout=60)


OURS = (sys.executable, "-m", "etcdpy.commands.ctl.main")


def test_a_bad_escape_in_an_interactive_watch_is_reported():
    done = run(OURS, "127.0.0.1:1", "watch", "-i", stdin=b'\xff\nwatch "\\x 1"\n')
    assert done.returncode == 3
    assert done.stderr.endswith(b'Error: bad escape in "\\"\\\\x 1\\""\n')
