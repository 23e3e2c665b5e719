"""Keys and values that are hard to write as YAML or JSON, or to print."""

import random

# fmt: off
ODD_TEXTS = (
    "", " ", "no", "No", "y", "null", "~", "true", "010", "0x1F", "1.10", "1e3", ".inf", "2026-12-24",
    "12:30:45", "<<", "=", "*alias", "&anchor", "!tag", "!!str x", "%YAML 1.1", "@at", "`tick", "- item",
    "-", "? key", "?", "a: b", "a:", ":a", "a #b", "#fff", "a: #fff", "[1]", "{a}", "{base64: QQ==}",
    "base64", "a, b", "|", ">", "'", '"', "it's", "\\", "\\n", "---", "...", " leading", "trailing ",
    "\ttab", "tab\t", "a\tb", "a\u00a0", "\n", "\n\n\n", "a\n", "a\n\n", "\na", "\n\n a\n", "a\nb",
    " a\nb\n", "\ta\nb", "a \nb \n", "a\n ", " \n", "a\n\t\n", "a\n\n\nb", "a\n---\nb\n...\n",
    "# a\n# b\n", "a\r\nb\r\n", "a\rb", "\r", " a\r\n  b\r\n\tc \r\n\n ", "a\\\r\nb\\", "a\x85b",
    "a\x85\nb", "a\u2028b", "a\u2029\n", "\ufeff", "\ufeffa", "a\n\ufeffb", "\0", "\x1b[2J", "\x7f",
    "\x9b", "\u202eabc", "\ufffd", "\ufffe\uffff", "gr\u00fc\u00df", "\u65e5\u672c\u8a9e", "\U0001f600",
    "\U0010ffff", "k" * 1000, "k" * 1025, "\u00fc" * 600, "\0" * 600, "word " * 500, "line\n" * 300,
)
# fmt: on


def odd_pairs(seed: int = 1) -> dict[bytes, bytes]:
    """Return each odd text as a name and as a value, and random bytes."""
    generator = random.Random(seed)
    pairs = {text.encode(): text.encode() for text in ODD_TEXTS}
    for _ in range(60):
        pairs[generator.randbytes(generator.randrange(1, 9))] = generator.randbytes(generator.randrange(40))
    return pairs | {b"\xff" * 900: b"", b"\xed\xa0\x80": b"\xed\xa0\x80", b"\xff\xff": b"text\n\n"}
