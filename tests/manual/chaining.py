"""Finds commands after whose failure a pasted block would go on. A reader's shell has no `set -e`."""

import re

QUOTED_OR_COMMENT = re.compile(r"""'[^']*'|"[^"]*"|(?<!\S)#.*""")
FUNCTION = re.compile(r"^\w+\(\) \{(?:[^\n]*|\n.*?\n)\}$", re.DOTALL | re.MULTILINE)
HERE_DOCUMENT = re.compile(r"<<'?(\w+)'?([^\n]*)\n.*?^\1$", re.DOTALL | re.MULTILINE)
CONTINUATION = re.compile(r"\\\n|(?:(?<=&&)|(?<=\|)) *\n")
# `{ a || b; }`, and a last `|| { a; false; }` that reports the failure.
ALTERNATIVE = re.compile(r"\{ [^;{}]*\|\|[^;{}]*; \}|\|\| \{ [^{}]*; false; \}$")
CANNOT_FAIL = re.compile(r"(export )?(\w+=[^\s(]* *)+|unset [\w ]+")
SERVER = re.compile(r"(?:^|&&) *etcd(?:py)? (?![^&]*--(?:check-config|version|help))[^&]*&&")


def find_fault(code: str) -> str | None:
    """Return what is wrong with a block, or None. The bodies of functions are not checked."""
    text = FUNCTION.sub("", HERE_DOCUMENT.sub(r"\2", code))
    text = CONTINUATION.sub(" ", QUOTED_OR_COMMENT.sub(_placeholder, text))
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    for line in lines[:-1]:
        if not CANNOT_FAIL.fullmatch(line):
            return f"the block goes on if this fails, so end it with &&: {line}"
    chain = re.sub(r"umask \d+;", "", "".join(lines[-1:]))
    if re.search(r";|\|\||\| *sh\b", ALTERNATIVE.sub("", chain)):
        return f"`;`, `||` or `| sh` hides a failure: {chain}"
    if re.search(r"\b(exit|set -\w*e)\b", chain):
        return f"a failure would close the reader's shell: {chain}"
    if SERVER.search(chain):
        return f"a server keeps running, so it must end its block: {chain}"
    return None


def _placeholder(found: re.Match[str]) -> str:
    if found[0].startswith("#"):
        return ""
    return "$(...)" if "$(" in found[0] else "..."
