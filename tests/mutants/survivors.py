"""The reader of `survivors.txt`, which lists the mutants that need no test.

Each paragraph has a reason in lines that begin with `#`, and then its mutants as the command prints them.
"""

from pathlib import Path

LIST = Path(__file__).with_suffix(".txt")


def read_survivors() -> list[str]:
    survivors = []
    for paragraph in filter(None, LIST.read_text().split("\n\n")):
        mutants = [line for line in paragraph.splitlines() if not line.startswith("#")]
        if not paragraph.startswith("# ") or not mutants:
            raise ValueError(f"a paragraph of {LIST} needs a reason and a mutant: {paragraph}")
        survivors += mutants
    return survivors
