"""Stands in for the features of Python 3.15 that etcdpy uses. `older_python` adds it to its copy."""

import ast
import builtins
import functools
import sys


class Sentinel:
    def __init__(self, name):
        self.__name__ = name

    def __repr__(self):
        return self.__name__


class FrozenDict(dict):
    def __hash__(self):
        return hash(frozenset(self.items()))


class DeferredNames(dict):
    """The built-in names of one module. Python asks them for a global name that the module lacks."""

    def __init__(self, namespace):
        super().__init__(vars(builtins))
        self.namespace = namespace
        self.statements = {}

    def __missing__(self, name):
        for statement in self.statements[name]:
            exec(statement, self.namespace)
        return self.namespace[name]


def defer(namespace, statement):
    """Run an import statement when a function of the module, or another module, first uses its name."""
    if not isinstance(namespace["__builtins__"], DeferredNames):
        namespace["__builtins__"] = DeferredNames(namespace)
        namespace["__getattr__"] = functools.partial(_attribute, namespace["__builtins__"])
    (node,) = ast.parse(statement).body
    start = f"from {node.module} import" if isinstance(node, ast.ImportFrom) else "import"
    for alias in node.names:
        name = alias.asname or alias.name.partition(".")[0]
        text = f"{start} {ast.unparse(alias)}"
        if start == f"from {namespace['__name__']} import":  # that would ask `__getattr__` again
            text = f"import {node.module}.{alias.name} as {name}"
        namespace["__builtins__"].statements.setdefault(name, []).append(text)


def _attribute(names, name):
    if name not in names.statements:
        raise AttributeError(f"module {names.namespace['__name__']!r} has no attribute {name!r}")
    return names.__missing__(name)


vars(sys).setdefault("get_lazy_imports", lambda: "normal")
vars(sys).setdefault("set_lazy_imports", lambda _: None)
vars(builtins).setdefault("sentinel", Sentinel)
vars(builtins).setdefault("frozendict", FrozenDict)
