"""Small YAML files whose aliases stand for gigabytes, or repeat without end."""


def _levels(first: str, count: int) -> str:
    """Return lines that each have a list with ten aliases of the previous line."""
    lines = [f"a0: &a0 {first}"]
    for level in range(1, count):
        aliases = ", ".join([f"*a{level - 1}"] * 10)
        lines.append(f"a{level}: &a{level} [{aliases}]")
    return "\n".join(lines)


_MERGE = "a{0}: &a{0} {{b: {{<<: *a{1}}}, c: {{<<: [*a{1}, *a{1}]}}}}\n"
_LONG = "x" * 50_000
_WIDE = "{" + ", ".join(f"k{number}: {{}}" for number in range(300)) + "}"
BOMBS = {
    "lists": _levels("x", 12),
    "empty lists": _levels("[]", 12),
    "long values": _levels(_LONG, 7),
    "long names": f"a: &a {_WIDE}\nb: &b {_WIDE.replace('{}', '*a')}\n? {_LONG}\n: *b",
    "merges": "a0: &a0 {k: v}\n" + "".join(_MERGE.format(level + 1, level) for level in range(40)),
    "own list": "a: &a [*a, *a]",
    "own merge": "a: &a {b: {<<: *a}}",
}
