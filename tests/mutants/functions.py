"""The functions of a source file, and the replacement of their code in the running process."""

import ast
import copy
import gc
import importlib
from collections.abc import Callable, Iterable, Iterator
from types import CodeType, FunctionType
from typing import TYPE_CHECKING, NamedTuple

from tests.mutants.areas import ROOT

if TYPE_CHECKING:
    from pathlib import Path

Definition = ast.FunctionDef | ast.AsyncFunctionDef
# Gets a node and its copy, whose children are edited already. Returns what takes the node's place.
Edit = Callable[[ast.AST, ast.AST], ast.AST]


class Function(NamedTuple):
    """A function of a module, or a method. Nested functions are part of it."""

    path: Path
    scope: ast.Module | ast.ClassDef
    node: Definition

    @property
    def name(self) -> str:
        return (
            f"{self.scope.name}.{self.node.name}" if isinstance(self.scope, ast.ClassDef) else self.node.name
        )

    @property
    def place(self) -> tuple[str, str, int]:
        return str(self.path), self.name, min(one.lineno for one in [self.node, *self.node.decorator_list])

    def compile(self, edit: Edit) -> CodeType:
        """Return the code of an edited copy."""
        top = edited(self.node, edit)
        if isinstance(self.scope, ast.ClassDef):
            top = changed(self.scope, body=[top])
        tree = ast.fix_missing_locations(ast.Module([top], []))
        module = compile(tree, self.path, "exec", dont_inherit=True)
        return next(code for code in codes_in(module) if place_of(code) == self.place)


def functions_of(path: Path) -> list[Function]:
    tree = ast.parse(path.read_text())
    scopes = [tree, *(node for node in tree.body if isinstance(node, ast.ClassDef))]
    return [
        Function(path, scope, node) for scope in scopes for node in scope.body if isinstance(node, Definition)
    ]


def load(paths: Iterable[Path]) -> dict[tuple[str, str, int], FunctionType]:
    """Import modules. Return all functions by their place, also those that a decorator hides."""
    for path in paths:
        name = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        assert importlib.import_module(name).__file__ == str(path), f"{name} is not loaded from {path}"
    gc.unfreeze()  # `get_objects` leaves out frozen objects
    found = {place_of(one.__code__): one for one in gc.get_objects() if type(one) is FunctionType}
    gc.freeze()
    return found


def place_of(code: CodeType) -> tuple[str, str, int]:
    return code.co_filename, code.co_qualname, code.co_firstlineno


def codes_in(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from codes_in(constant)


def changed(node: ast.AST, **fields: object) -> ast.AST:
    node = copy.copy(node)
    vars(node).update(fields)
    return node


def edited(node: object, edit: Edit) -> object:
    if isinstance(node, list):
        return [edited(one, edit) for one in node]
    if not isinstance(node, ast.AST):
        return node
    return edit(node, changed(node, **{name: edited(value, edit) for name, value in ast.iter_fields(node)}))
