"""Mutation testing: change one rule at a time, and list the changes that no test notices.

    python -m tests.mutants raft                        # the sample of one area
    python -m tests.mutants lease --seed 2 --count 50   # another sample
    python -m tests.mutants auth --only 1a2b3c --tests tests/state/auth/test_auth_store.py

A mutant replaces the code of one function in a forked process. No file changes, and servers that tests start
run the original code. Only tests that execute the changed line run, until one fails.
mutmut is not used because it skips decorated functions, such as properties and the recipes' public methods.
"""

# ruff: noqa: T201

from __future__ import annotations

import argparse
import ast
import copy
import gc
import hashlib
import importlib
import json
import os
import resource
import signal
import sys
import tempfile
import threading
import traceback
from collections import Counter, defaultdict
from pathlib import Path
from types import CodeType, FunctionType
from typing import NamedTuple

import pytest
from _pytest.runner import runtestprotocol

ROOT = Path(__file__).resolve().parent.parent
RECIPES = "election lock lock_queue queue_item queue_keys semaphore transaction unique_entry waiting_line"
RECIPE_TESTS = "client_recipes client_ownership queue_retries semaphore work_queue"
# By area: the size of its sample, its modules, and its tests.
AREAS = {
    "raft": (140, ["raft/*.py"], ["tests/raft"]),
    "lease": (70, ["state/lease/*.py"], ["tests/state/lease"]),
    "auth": (80, ["state/auth/*.py"], ["tests/state/auth"]),
    "recipes": (
        70,
        [f"client/recipes/{name}.py" for name in [*RECIPES.split(), "queue_retries", "work_queue"]],
        [f"tests/client/test_{name}.py" for name in RECIPE_TESTS.split()],
    ),
}
SWAPS = [
    *((ast.Lt, ast.LtE), (ast.Gt, ast.GtE), (ast.Eq, ast.NotEq), (ast.Is, ast.IsNot), (ast.In, ast.NotIn)),
    *((ast.Add, ast.Sub), (ast.Mult, ast.FloorDiv), (ast.BitAnd, ast.BitOr), (ast.LShift, ast.RShift)),
]
OPERATORS = dict(SWAPS) | {second: first for first, second in SWAPS}
NAMES = {"min": "max", "max": "min", "any": "all", "all": "any"}
MEMORY_BYTES_MAX = 3 << 30


class Mutant(NamedTuple):
    id: str
    """Stays the same when other functions change, and so does the sample."""
    path: Path
    function: ast.AST
    node: ast.AST
    replacement: ast.AST
    lines: range

    def __str__(self):
        old, new = (ast.unparse(node)[:110] for node in (self.node, self.replacement))
        return f"{self.id} {self.path.relative_to(ROOT)}:{self.node.lineno}: {old}  ->  {new}"


def changed(node, **fields):
    node = copy.copy(node)
    vars(node).update(fields)
    return node


def replacements(node, parent):
    """Yield the nodes that mutants have in place of this one."""
    if node is getattr(parent, "test", None):
        yield from map(ast.Constant, [False] if isinstance(parent, ast.While) else [False, True])
    match node:
        case ast.Compare(ops=ops):
            for index, one in enumerate(ops):
                yield changed(node, ops=[*ops[:index], OPERATORS[type(one)](), *ops[index + 1 :]])
        case ast.BoolOp(values=values):
            for index in range(len(values)):
                rest = values[:index] + values[index + 1 :]
                yield changed(node, values=rest) if len(rest) > 1 else rest[0]
        case ast.BinOp(op=operator) if type(operator) in OPERATORS:
            yield changed(node, op=OPERATORS[type(operator)]())
        case ast.UnaryOp(op=ast.Not()):
            yield node.operand
        case ast.Constant(value=int(value)):
            yield ast.Constant(not value if isinstance(value, bool) else value + 1)
        case ast.Name(id=name) if name in NAMES:
            yield changed(node, id=NAMES[name])
        case (
            ast.Expr(value=ast.Call() | ast.Await()) | ast.Assign(targets=[ast.Attribute() | ast.Subscript()])
        ):
            yield ast.Pass()
        case (
            ast.AugAssign()
            | ast.Delete()
            | ast.Raise()
            | ast.Break()
            | ast.Continue()
            | ast.Return(value=None)
        ):
            yield ast.Pass()


def is_super_call(node):
    """Without this statement a method may lose its closure, and its code could not be replaced."""
    return isinstance(node, ast.Expr) and ast.unparse(node).startswith("super()")


def descendants(node, parent, line):
    """Yield each node with its parent and the first line of its statement. Skip assertions and messages."""
    if isinstance(node, ast.Assert | ast.JoinedStr | ast.arguments) or is_super_call(node):
        return
    line = node.lineno if isinstance(node, ast.stmt) else line
    yield node, parent, line
    for child in ast.iter_child_nodes(node):
        if child is not getattr(node, "annotation", None) and child is not getattr(node, "returns", None):
            yield from descendants(child, node, line)


def mutants_of(path, tree):
    seen = Counter()
    scopes = [tree, *(node for node in tree.body if isinstance(node, ast.ClassDef))]
    for function in (node for scope in scopes for node in scope.body):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            for node, parent, line in (one for top in function.body for one in descendants(top, function, 0)):
                for new in replacements(node, parent):
                    text = f"{path.name} {function.name} {ast.unparse(node)} {ast.unparse(new)}"
                    seen[text] += 1
                    id = digest(text, seen[text])[:6]
                    yield Mutant(id, path, function, node, new, range(line, node.end_lineno + 1))


def digest(*values):
    return hashlib.sha256(repr(values).encode()).hexdigest()


def install(mutant, tree, functions):
    """Give the loaded function the code of the mutant."""

    class Replace(ast.NodeTransformer):
        def visit(self, node):
            return (
                ast.copy_location(mutant.replacement, node)
                if node is mutant.node
                else self.generic_visit(node)
            )

    def codes(code):
        yield code
        for constant in code.co_consts:
            if isinstance(constant, CodeType):
                yield from codes(constant)

    module = compile(ast.fix_missing_locations(Replace().visit(tree)), mutant.path, "exec")
    line = min(node.lineno for node in [mutant.function, *mutant.function.decorator_list])
    code = next(
        one for one in codes(module) if (one.co_name, one.co_firstlineno) == (mutant.function.name, line)
    )
    functions[str(mutant.path), code.co_qualname, line].__code__ = code


def in_child(function, *arguments):
    """Call a function in a forked process, and return its result, which passes through JSON."""
    with tempfile.TemporaryFile("w+") as result:
        if (pid := os.fork()) == 0:
            try:
                resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
                json.dump(function(*arguments), result)
                result.flush()
            except BaseException:  # noqa: BLE001 - the child must not return to its caller
                traceback.print_exc()
            finally:
                os._exit(0)
        os.waitpid(pid, 0)
        result.seek(0)
        return json.load(result)


class Runner:
    """A pytest plugin that runs the collected tests against each mutant."""

    def __init__(self, trees, mutants):
        self.trees, self.mutants, self.call_limit_s = trees, mutants, 0

    def pytest_configure(self):
        from hypothesis import Phase, settings  # pytest has to import its plugins itself

        settings.register_profile("no shrinking", settings(), phases=[Phase.explicit, Phase.generate])
        settings.load_profile("no shrinking")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self):
        signal.setitimer(signal.ITIMER_REAL, self.call_limit_s, 1)  # repeats, since cleanup may hang too
        try:
            return (yield)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)

    def pytest_runtestloop(self, session):
        assert not session.testsfailed, "the tests could not be collected"
        self.items = session.items
        for path in self.trees:
            if path.stem != "__init__":
                importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
        gc.unfreeze()  # `get_objects` leaves out frozen objects
        self.functions = {
            (one.__code__.co_filename, one.__code__.co_qualname, one.__code__.co_firstlineno): one
            for one in gc.get_objects()
            if type(one) is FunctionType
        }
        gc.freeze()
        self.covering, self.seconds = in_child(self.measure)
        verdicts = Counter()
        for mutant in self.mutants:
            verdict, test = self.judge(mutant)
            verdicts[verdict] += 1
            print(f"{verdict:9} {mutant}  {test}", flush=True)
        print(dict(verdicts))
        return True

    def measure(self):
        """Run all tests unchanged. Return the tests that execute each line, and the duration of each test."""
        covering, seconds, files = defaultdict(set), [], {str(path) for path in self.trees}

        def trace(frame, event, argument):
            if frame.f_code.co_filename not in files:
                return None
            covering[f"{frame.f_code.co_filename}:{frame.f_lineno}"].add(index)
            return trace

        threading.settrace(trace)
        for index, item in enumerate(self.items):
            sys.settrace(trace)
            reports = runtestprotocol(item, log=False, nextitem=[*self.items, None][index + 1])
            assert not any(report.failed for report in reports), f"{item.nodeid} fails without a mutant"
            seconds.append(sum(report.duration for report in reports if report.when == "call"))
        sys.settrace(None)
        return {line: list(tests) for line, tests in covering.items()}, seconds

    def judge(self, mutant):
        tests = set().union(*(self.covering.get(f"{mutant.path}:{line}", ()) for line in mutant.lines))
        if not tests:
            return "uncovered", ""
        failure = in_child(self.run, sorted(tests, key=lambda one: (self.seconds[one] > 0.2, one)), mutant)
        if failure is None:
            return "survived", ""
        index, seconds = failure
        # A slow failure may be a timeout on a busy machine. It counts if the original code is much faster.
        if seconds > 1 and in_child(self.run, [index], None, seconds / 2) is not None:
            return "unclear", self.items[index].nodeid
        return "timeout" if seconds > self.limit_s(index) else "killed", self.items[index].nodeid

    def limit_s(self, index):
        return 5 + 3 * self.seconds[index]

    def run(self, indexes, mutant, limit_s=None):
        """Run tests until one fails. Return its index and duration, or None."""
        if mutant is not None:
            install(mutant, self.trees[mutant.path], self.functions)
        signal.signal(signal.SIGALRM, lambda *_: pytest.fail("timeout"))
        items = [self.items[index] for index in indexes]
        for index, item, following in zip(indexes, items, [*items[1:], None], strict=True):
            self.call_limit_s = limit_s or self.limit_s(index)
            for report in runtestprotocol(item, log=False, nextitem=following):
                if report.failed:
                    item.session._setupstate.teardown_exact(None)
                    return index, report.duration
        return None


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("area", choices=AREAS)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, help="size of the sample")
    parser.add_argument("--only", nargs="+", help="ids of mutants, or FILE:FUNCTION, instead of a sample")
    parser.add_argument("--tests", nargs="+", help="tests to run instead of those of the area")
    options = parser.parse_args()
    count, patterns, tests = AREAS[options.area]
    os.environ["ETCDPY_PURE"] = "1"
    paths = sorted(path for pattern in patterns for path in (ROOT / "etcdpy").glob(pattern))
    trees = {path: ast.parse(path.read_text()) for path in paths}
    mutants = [mutant for path, tree in trees.items() for mutant in mutants_of(path, tree)]
    if options.only:
        sample = [
            one for one in mutants if {one.id, f"{one.path.name}:{one.function.name}"} & {*options.only}
        ]
    else:
        sample = sorted(mutants, key=lambda one: digest(options.seed, one.id))[: options.count or count]
    print(f"{len(sample)} of {len(mutants)} mutants", flush=True)
    arguments = ["-qq", "-s", "--tb=no", "--timeout=0", "-p", "no:cacheprovider", *(options.tests or tests)]
    return pytest.main(arguments, plugins=[Runner(trees, sample)])


if __name__ == "__main__":
    sys.exit(main())
