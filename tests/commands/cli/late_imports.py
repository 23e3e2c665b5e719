"""Finds the modules of etcdpy that a process can still import, by reading the sources."""

import ast
from functools import cache
from pathlib import Path

import etcdpy

ROOT = Path(etcdpy.__file__).parent.parent


@cache
def source_of(module):
    path = ROOT.joinpath(*module.split("."))
    candidates = (path / "__init__.py", path.with_suffix(".py"))
    return next((file for file in candidates if module.split(".")[0] == "etcdpy" and file.is_file()), None)


def folder_of(module):
    return source_of(module).parent.relative_to(ROOT / "etcdpy").as_posix()


def evaluated(node):
    """Yield the nodes that can run. Of the annotations, only dataclasses and named tuples evaluate theirs."""
    yield node
    for field, value in ast.iter_fields(node):
        if field in ("annotation", "returns") or isinstance(node, ast.TypeAlias):
            continue
        if field == "body" and isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            continue
        for child in value if isinstance(value, list) else [value]:
            if isinstance(child, ast.AST):
                yield from evaluated(child)
            if isinstance(node, ast.ClassDef) and isinstance(child, ast.AnnAssign):
                yield from evaluated(child.annotation) if node.decorator_list or node.bases else ()


@cache
def imports_of(module):
    """Return the imported names of a module, each with its origin and whether the module itself loads it."""
    nodes = list(evaluated(ast.parse(source_of(module).read_bytes())))
    used = {node.id for node in nodes if isinstance(node, ast.Name)}
    found = {}
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom):
            for alias in node.names:
                name = alias.asname or alias.name
                origin = f"{node.module}.{alias.name}" if isinstance(node, ast.ImportFrom) else alias.name
                found[name] = (origin, not node.is_lazy or name.split(".")[0] in used)
        elif (
            isinstance(node, ast.Constant)
            and str(node.value).startswith("etcdpy.")
            and "import_module" in used
        ):
            found[node.value] = (node.value, True)
    return found


def modules_for(origin):
    """Yield the modules that the use of a dotted name loads. A module can pass another's name on lazily."""
    parts = origin.split(".")
    yield from filter(source_of, (".".join(parts[: count + 1]) for count in range(len(parts))))
    module, _, name = origin.rpartition(".")
    if not source_of(origin) and source_of(module) and name in imports_of(module):
        yield from modules_for(imports_of(module)[name][0])


def importable(loaded, ignored):
    """Return the modules that the loaded ones can still import, each with a module that does so.

    Args:
        ignored: for some importers, the start of the dotted names that they never use again.
    """
    found = {}
    importers = [module for module in loaded if source_of(module)]
    for importer in importers:  # the list grows during the loop
        for origin, is_used in imports_of(importer).values():
            if is_used and not (importer in ignored and origin.startswith(ignored[importer])):
                for module in modules_for(origin):
                    if module not in loaded and module not in found:
                        found[module] = importer
                        importers.append(module)
    return found
