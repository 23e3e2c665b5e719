"""Turns a page of the manual into a shell script. CONTRIBUTING.md has the rules for such pages."""

import re
import textwrap
from pathlib import Path

from tests.manual.chaining import find_fault

ROOT = Path(__file__).resolve().parents[2]
PART = re.compile(
    r"^ *<!-- (?P<comment>.*?)-->\n|^ *```(?P<language>\w*)\n(?P<code>.*?)^ *```$", re.DOTALL | re.MULTILINE
)
INDENTED_BLOCK = re.compile(r"\n\n {4,}\S")
OUR_COMMAND = re.compile(r"(\$ )?etcd(py)?(ctl|utl)? (-|[a-z]+ )")
# Programs that change the machine, need another one, or wait for a person.
UNAVAILABLE = ("docker", "kubectl", "systemctl", "journalctl", "pip", "ssh", "scp", "cfssl", "kubeadm", "age")
HOST = re.compile(r"(?<![\w.])\d+(?:\.\d+){3}\b|(?<=://)(?:\[[^]]*\]|[a-z][\w.-]*)")
LOCAL_HOST = re.compile(r"localhost|\[::1\]|(127|10)\.0\.0\.\d+")
SYSTEM_PATH = re.compile(r"(?<![\w./}])/(?:etc|var|opt|usr|srv|mnt|tmp)/|~/")
MOVED_DATA_DIRECTORY = re.compile(r"\bmv \S+\.etcd\s")
FILE_NAME = re.compile(r"(?<![\w.$-])[a-zA-Z_][\w-]*(?:\.[a-z]+)+(?![\w.-])")
# The data, the backup and the logs of a server. The reader's server writes them too.
SERVER_FILE = re.compile(
    r"(?:data-dir|wal-dir|log-path|log-outputs)[=: ]+[\"']?([\w.-]+)|\$PWD/([\w.-]+)|([\w-]+\.etcd)\b"
)


class BadPage(Exception):
    """A page breaks a rule."""


def script_of(page: str) -> str:
    """Return the script of a page, with the addresses and ports that it shows. Raises BadPage."""
    if INDENTED_BLOCK.search(PART.sub("block\n", page)):
        raise BadPage("a code block is indented instead of fenced")
    steps, directive = [], ("", "")
    for part in PART.finditer(page):
        line = page.count("\n", 0, part.start()) + 1
        name, _, argument = (part["comment"] or "").partition(":")
        if part["comment"] is None:
            step = _block(part["language"], textwrap.dedent(part["code"]), *directive)
            steps.append(f"echo '=== line {line}'\n{step}")
            directive = ("", "")
        elif name == "test":
            commands = textwrap.dedent(argument).strip()
            steps.append(f"echo '=== line {line}'\n{_hidden(commands, page, part.start(), part.end())}")
        elif page[part.end() :].lstrip(" ").startswith("```"):
            directive = (name.strip(), argument.strip())
        else:
            raise BadPage(f"no code block follows the comment in line {line}")
    text = "\n".join(steps)
    if others := [host for host in HOST.findall(text) if not LOCAL_HOST.fullmatch(host)]:
        raise BadPage(f"the test would use {others[0]}: write 127.0.0.1 or 10.0.0.N")
    if found := SYSTEM_PATH.search(text):
        raise BadPage(f"the test would use {found[0]}: write a relative path")
    return text


def _hidden(commands: str, page: str, start: int, end: int) -> str:
    """Return the step for a test comment, which must not create a file that a later block uses.

    Names such as `ca.pem` are checked here, also on pages that seldom run. The script checks all other names.
    """
    known = {name for groups in SERVER_FILE.findall(page) for name in groups}
    earlier, later = _shown_words(page[:start]), _shown_words(page[end:])
    needed = {word for word in later - known if not word.endswith(".etcd")}
    if lacking := sorted(needed.intersection(FILE_NAME.findall(commands)) - earlier):
        raise BadPage(f"only a test comment provides {lacking[0]}: show the reader how to create it")
    return f"note_files\n{commands}\ncreated_none_of ,{','.join(sorted(needed))},"


def _shown_words(text: str) -> set[str]:
    """Return the possible file names in the code blocks, and the names of blocks that are files."""
    parts = list(PART.finditer(text))
    shown = [part["code"] for part in parts if part["comment"] is None and part["language"] != "text"]
    shown += [part["comment"] for part in parts if (part["comment"] or "").startswith("file:")]
    return set(re.findall(r"(?<![\w.-])[a-zA-Z_][\w.-]*", "\n".join(shown)))


def _block(language: str, code: str, directive: str, argument: str) -> str:
    if directive == "file":
        return f"cat >{argument} <<'END_OF_FILE'\n{code}END_OF_FILE"
    if language != "sh":
        if language in ("", "bash", "shell", "console") or directive or OUR_COMMAND.match(code):
            raise BadPage(f"commands need ```sh, and output needs ```text: {code}")
        return ""
    if fault := find_fault(code):
        raise BadPage(fault)
    if found := MOVED_DATA_DIRECTORY.search(code):
        raise BadPage(f"a data directory may be a mount point, so move its `member`: {found[0]}")
    match directive:
        case "":
            # As in the reader's shell, `set -e` has no effect before `||`.
            return f'{{\n{code}}} >"$OUTPUT" 2>&1 || exit\nshow_output'
        case "exit code":
            return f"block() {{\n{code}}}\nexits_with {int(argument)} block"
        case "repeat" if argument:
            return f"block() {{\n{code}}}\nchecked() {{ attempt block; {argument}; }}\neventually checked"
        case "repeat":
            return f"block() {{\n{code}}}\neventually block"
        case "not run":
            _check_reason(argument, code)
            return ""
    raise BadPage(f"unknown comment: {directive}")


def _check_reason(reason: str, code: str) -> None:
    if reason.startswith("needs "):
        program = reason.removeprefix("needs ")
        if program in UNAVAILABLE and re.search(rf"\b{program}\b", code):
            return
    elif reason.startswith("tested by tests/") and (ROOT / reason.removeprefix("tested by ")).is_file():
        return
    raise BadPage(
        f"'not run: {reason}' must be 'tested by' a test file, or 'needs' a program of the block "
        f"among {', '.join(UNAVAILABLE)}"
    )
