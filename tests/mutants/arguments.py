"""The operator that passes a wrong argument to a pure decision, or to the record of facts that it reads.

The tests of a decision make up its arguments, so they cannot notice a caller's mistake. Each argument is
replaced by constants of its type, and by the argument of the same type that has the most similar name.
"""

import ast
import functools
from difflib import get_close_matches
from itertools import takewhile
from typing import TYPE_CHECKING

from tests.mutants.areas import DECISIONS, ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

CONSTANTS = {
    "bool": ["False", "True"],
    "int": ["0"],
    "float": ["0.0"],
    "str": ["''"],
    "frozenset": ["frozenset()"],
    "Collection": ["[]"],
    "Sequence": ["[]"],
    "Mapping": ["{}"],
    "dict": ["{}"],
}
# The type of each parameter or field, by its name.
Signature = dict[str, str]


def wrong_arguments(path: Path, call: ast.Call) -> Iterator[tuple[str, ast.expr, ast.expr]]:
    """Yield the name, the value and a replacement of each argument, if this is the call of a decision."""
    signature = signature_for(call, imported_signatures(path))
    if not signature:
        return
    positional = [] if ast.unparse(call.func) == "replace" else call.args
    # The source does not show which parameters get unpacked arguments, or the positional ones after them.
    positional = takewhile(lambda value: not isinstance(value, ast.Starred), positional)
    given = dict(zip(signature, positional, strict=False))
    given |= {keyword.arg: keyword.value for keyword in call.keywords if keyword.arg}
    for name, value in given.items():
        alike = [other for other in given if other != name and signature[other] == signature[name]]
        texts = [ast.unparse(given[other]) for other in get_close_matches(name, alike, n=1, cutoff=0)]
        texts += CONSTANTS.get(signature[name].partition("[")[0], [])
        for text in dict.fromkeys(texts):
            if text != ast.unparse(value):
                yield name, value, ast.parse(text, mode="eval").body


def signature_for(call: ast.Call, signatures: dict[str, Signature]) -> Signature:
    name = ast.unparse(call.func)
    if name != "replace":
        return signatures.get(name, {})
    # `dataclasses.replace` does not name the class, so find it by the fields.
    fields = {keyword.arg for keyword in call.keywords}
    return next((signature for signature in signatures.values() if fields <= signature.keys()), {})


@functools.cache
def imported_signatures(path: Path) -> dict[str, Signature]:
    """Return the signatures that a file imports from `DECISIONS`, by the name that it calls."""
    found = {}
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.ImportFrom) and node.module:
            defined = signatures_in(node.module)
            for alias in node.names:
                if alias.name in defined:
                    found[alias.name] = defined[alias.name]
                for name, signature in signatures_in(f"{node.module}.{alias.name}").items():
                    found[f"{alias.name}.{name}"] = signature
    return found


def signatures_in(module: str) -> dict[str, Signature]:
    file = module.removeprefix("etcdpy.").replace(".", "/") + ".py"
    if file not in DECISIONS:
        return {}
    found = {}
    for node in ast.parse((ROOT / "etcdpy" / file).read_text()).body:
        if isinstance(node, ast.FunctionDef):
            found[node.name] = {arg.arg: type_of(arg) for arg in [*node.args.args, *node.args.kwonlyargs]}
        elif isinstance(node, ast.ClassDef):
            fields = [field for field in node.body if isinstance(field, ast.AnnAssign)]
            found[node.name] = {field.target.id: type_of(field) for field in fields}
    return found


def type_of(node: ast.arg | ast.AnnAssign) -> str:
    return ast.unparse(node.annotation).removesuffix(" | None")
