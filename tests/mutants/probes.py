"""Probes in the original code, which show the tests that a mutant can affect.

A test cannot notice the removal of a condition that was always true in it, nor `<=` in place of `<` unless
both sides were equal once. So one run with probes finds many survivors, and saves most tests for the others.
"""

import ast
import builtins
from collections import defaultdict
from typing import TYPE_CHECKING, Literal, NamedTuple

if TYPE_CHECKING:
    from types import CodeType

    from tests.mutants.functions import Function


class Probe(NamedTuple):
    """An event: a statement runs, an expression is true or false, or a comparison has equal sides."""

    node: ast.AST
    event: Literal["runs", "true", "false", "equal"]


class Recorder:
    """Collects the numbers of the probes whose events occur. A process has at most one."""

    def __init__(self, probes: list[Probe]) -> None:
        self.seen: set[int] = set()
        self._numbers: dict[ast.AST, dict[str, int]] = defaultdict(dict)
        for number, probe in enumerate(probes):
            self._numbers[probe.node][probe.event] = number
        vars(builtins).update(probe_runs=self.seen.add, probe_truth=self._truth, probe_order=self._order)

    def compile(self, function: Function) -> CodeType:
        return function.compile(self._insert)

    def _insert(self, original: ast.AST, node: ast.AST) -> ast.AST:
        numbers = self._numbers.get(original, {})
        if "runs" in numbers:
            return ast.If(ast.Constant(True), [ast.Expr(call("probe_runs", numbers["runs"])), node], [])
        if "equal" in numbers:
            is_less, with_equal = (
                isinstance(node.ops[0], ast.Lt | ast.LtE),
                isinstance(node.ops[0], ast.LtE | ast.GtE),
            )
            node = call("probe_order", numbers["equal"], node.left, node.comparators[0], is_less, with_equal)
        if "true" in numbers or "false" in numbers:
            node = call("probe_truth", node, numbers.get("true", -1), numbers.get("false", -1))
        return node

    def _truth(self, value, if_true, if_false):
        self.seen.add(if_true if value else if_false)
        return value

    def _order(self, number, left, right, is_less, with_equal):
        if left == right:
            self.seen.add(number)
            return with_equal
        return left < right if is_less else left > right


def call(name: str, *arguments: object) -> ast.Call:
    nodes = [one if isinstance(one, ast.AST) else ast.Constant(one) for one in arguments]
    return ast.Call(ast.Name(name, ast.Load()), nodes, [])
