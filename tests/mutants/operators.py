"""The mutants of a function. Each removes one statement or condition, or changes one operator or number.

Assertions, f-strings and defaults of arguments stay. So does the first assignment to a variable or, in
`__init__`, to an attribute: any test would notice that the name is missing. `arguments` has the operator
for the arguments of decisions.
"""

import ast
import hashlib
from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from tests.mutants.arguments import wrong_arguments
from tests.mutants.functions import Definition, Function, changed
from tests.mutants.probes import Probe

if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import CodeType

SWAPS = [
    *((ast.Lt, ast.LtE), (ast.Gt, ast.GtE), (ast.Eq, ast.NotEq), (ast.Is, ast.IsNot), (ast.In, ast.NotIn)),
    *((ast.Add, ast.Sub), (ast.Mult, ast.FloorDiv), (ast.BitAnd, ast.BitOr), (ast.LShift, ast.RShift)),
]
OPERATORS = dict(SWAPS) | {second: first for first, second in SWAPS}
NAMES = {"min": "max", "max": "min", "any": "all", "all": "any"}
SHOWN_CHARACTERS_MAX = 90
Parents = dict[ast.AST, ast.AST]


class Mutant(NamedTuple):
    id: str
    """Stays the same when other statements change, and so does the sample."""
    function: Function
    node: ast.AST
    replacement: ast.AST
    probe: Probe
    """The mutant behaves like the original until this event occurs."""
    change: str

    def __str__(self) -> str:
        return f"{self.id} {self.function.path.name}:{self.function.name}: {self.change}"

    def compile(self) -> CodeType:
        new = self.replacement
        if self.probe.event in ("true", "false") and isinstance(new, ast.Constant):
            # The condition is still evaluated, because it may assign a variable.
            new = ast.Subscript(ast.Tuple([self.node, new], ast.Load()), ast.Constant(1), ast.Load())
        return self.function.compile(lambda original, node: new if original is self.node else node)


def mutants_of(function: Function) -> Iterator[Mutant]:
    parents = parents_in(function)
    seen: Counter[tuple[str, ...]] = Counter()
    for node in parents:
        for new, event in replacements(node, parents):
            statement = statement_of(node, parents)
            texts = first_line(node), first_line(new), first_line(statement)
            seen[texts] += 1
            id = digest(function.path.parts[-2:], function.name, texts, seen[texts])[:8]
            change = " -> ".join(text[:SHOWN_CHARACTERS_MAX] for text in texts[:2])
            if isinstance(node, ast.Constant | ast.Name):
                change += f" in {first_line(parents[node])[:SHOWN_CHARACTERS_MAX]}"
            probe = Probe(statement if event == "runs" else node, event)
            yield Mutant(id, function, node, new, probe, change.strip())


def argument_mutants_of(function: Function) -> Iterator[Mutant]:
    parents = parents_in(function)
    seen: Counter[str] = Counter()
    for call in (node for node in parents if isinstance(node, ast.Call)):
        probe = Probe(statement_of(call, parents), "runs")
        for name, value, new in wrong_arguments(function.path, call):
            texts = " -> ".join(first_line(node)[:SHOWN_CHARACTERS_MAX] for node in (value, new))
            change = f"{first_line(call.func)}({name}={texts})"
            seen[change] += 1
            id = digest(function.path.parts[-2:], function.name, change, seen[change])[:8]
            yield Mutant(id, function, value, new, probe, change)


def parents_in(function: Function) -> Parents:
    return dict(pair for top in function.node.body for pair in descendants(top, function.node))


def statement_of(node: ast.AST, parents: Parents) -> ast.stmt:
    return node if isinstance(node, ast.stmt) else statement_of(parents[node], parents)


def digest(*values: object) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()


def first_line(node: ast.AST) -> str:
    if isinstance(node, ast.stmt):
        node = changed(node, body=[], orelse=[])
    # The quotes of f-strings depend on the version of Python.
    return ast.unparse(node).partition("\n")[0].replace('"', "'").replace("'''", "'")


def descendants(node: ast.AST, parent: ast.AST) -> Iterator[tuple[ast.AST, ast.AST]]:
    """Yield each node that may be mutated, with its parent."""
    if isinstance(node, ast.Assert | ast.JoinedStr | ast.arguments):
        return
    yield node, parent
    for child in ast.iter_child_nodes(node):
        if child is not getattr(node, "annotation", None) and child is not getattr(node, "returns", None):
            yield from descendants(child, node)


def replacements(node: ast.AST, parents: Parents) -> Iterator[tuple[ast.AST, str]]:
    """Yield the nodes that mutants have in place of this one, each with the event of its probe."""
    for value in fixed_values(node, parents):
        yield ast.Constant(value), "false" if value else "true"
    match node:
        case ast.stmt() if is_removable(node, parents):
            yield ast.Pass(), "runs"
        case ast.Compare(ops=[ast.Lt() | ast.LtE() | ast.Gt() | ast.GtE() as operator]):
            yield changed(node, ops=[OPERATORS[type(operator)]()]), "equal"
        case ast.Compare(ops=ops, comparators=sides):
            for index, one in enumerate(ops):
                yield changed(node, ops=[*ops[:index], OPERATORS[type(one)](), *ops[index + 1 :]]), "runs"
            if len(ops) > 1:
                yield ast.Compare(sides[0], ops[1:], sides[1:]), "false"
                yield ast.Compare(node.left, ops[:-1], sides[:-1]), "false"
        case ast.BoolOp(values=[*rest, last]) if not is_condition(last, parents):
            yield changed(node, values=rest) if len(rest) > 1 else rest[0], "runs"
        case ast.BinOp(op=operator) if type(operator) in OPERATORS:
            yield changed(node, op=OPERATORS[type(operator)]()), "runs"
        case ast.UnaryOp(op=ast.Not()):
            yield node.operand, "runs"
        case ast.Constant(value=int(value)):
            yield ast.Constant(not value if isinstance(value, bool) else value + 1), "runs"
        case ast.Name(id=name) if name in NAMES:
            yield changed(node, id=NAMES[name]), "runs"


def fixed_values(node: ast.AST, parents: Parents) -> list[bool]:
    """Return the constants that replace a condition. A part of one gets the constant that removes it."""
    if not isinstance(node, ast.expr) or isinstance(node, ast.Constant):
        return []
    match parents[node]:
        case ast.BoolOp(op=operator, values=values) if node is not values[-1] or is_condition(node, parents):
            return [isinstance(operator, ast.And)]
        case ast.While():
            return [False]
        case ast.If(body=[only], orelse=[]) if is_removable(only, parents):
            return [True]  # False would repeat the removal of the statement
        case ast.comprehension(ifs=tests) if node in tests:
            return [True]
        case ast.If(test=test) | ast.IfExp(test=test) | ast.match_case(guard=test) if node is test:
            return [False, True]
    return []


def is_condition(node: ast.AST, parents: Parents) -> bool:
    """Return whether only the truth of an expression matters, unlike that of `b` in `x = a or b`."""
    parent = parents.get(node)  # an f-string has none
    if isinstance(node, ast.Compare) or isinstance(getattr(node, "op", None), ast.Not):
        return True
    if isinstance(parent, ast.BoolOp | ast.UnaryOp):
        return is_condition(parent, parents)
    return node is getattr(parent, "test", None) or node in getattr(parent, "ifs", ())


def is_removable(statement: ast.stmt, parents: Parents) -> bool:
    match statement:
        case ast.Expr(value=ast.Call() | ast.Await() | ast.Yield() | ast.YieldFrom()):
            # Without `super()` a method may lose its closure, and its code could not be replaced.
            return "super()" not in ast.unparse(statement)
        case ast.Assign(targets=targets):
            names = set().union(*map(assigned_names, targets))
            if definition_of(statement, parents).name != "__init__":
                names = {name for name in names if "." not in name}
            return names <= names_before(statement, parents)
        case ast.Return():
            return not is_last(statement, parents)
    return isinstance(statement, ast.AugAssign | ast.Delete | ast.Raise | ast.Break | ast.Continue)


def definition_of(node: ast.AST, parents: Parents) -> Definition:
    return node if isinstance(node, Definition) else definition_of(parents[node], parents)


def assigned_names(node: ast.AST) -> set[str]:
    """Return the variables and the attributes of `self` that get a value within a node."""
    names = set()
    for one in ast.walk(node):
        match one:
            case ast.Name(id=name, ctx=ast.Store()) | ast.arg(arg=name):
                names.add(name)
            case ast.Attribute(value=ast.Name(id="self"), ctx=ast.Store()):
                names.add(f"self.{one.attr}")
            case ast.Nonlocal() | ast.Global():
                names.update(one.names)
    return names


def names_before(node: ast.AST, parents: Parents) -> set[str]:
    """Return the names that are assigned on the way to a statement. Optional blocks do not count."""
    parent, block = parents[node], block_of(node, parents)
    head = [
        one
        for one in ast.iter_child_nodes(parent)
        if isinstance(one, ast.expr | ast.arguments | ast.withitem)
    ]
    names = set().union(*map(assigned_names, head), certain_names(block[: block.index(node)]))
    return names if isinstance(parent, Definition) else names | names_before(parent, parents)


def certain_names(block: list[ast.AST]) -> set[str]:
    names = set()
    for statement in block:
        if isinstance(statement, ast.If):
            names |= certain_names(statement.body) & certain_names(statement.orelse)
        elif isinstance(statement, ast.With | ast.Try):
            names |= certain_names(statement.body)
        elif isinstance(statement, ast.Nonlocal | ast.Global) or getattr(statement, "value", None):
            names |= assigned_names(statement)
    return names


def is_last(node: ast.AST, parents: Parents) -> bool:
    """Return whether nothing of the function follows a statement."""
    parent = parents[node]
    if isinstance(parent, ast.For | ast.AsyncFor | ast.While):
        return False
    if isinstance(node, ast.stmt) and node is not block_of(node, parents)[-1]:
        return False
    return isinstance(parent, Definition) or is_last(parent, parents)


def block_of(node: ast.AST, parents: Parents) -> list[ast.AST]:
    return next(one for _, one in ast.iter_fields(parents[node]) if isinstance(one, list) and node in one)
