"""The choice between compiled modules and sources (`ETCDPY_PURE`), and the rules for compiled modules."""

import ast
import itertools
import os
import subprocess
import sys
import textwrap
import tomllib
from pathlib import Path

import pytest

import etcdpy
from etcdpy.foundation.compilation import is_compiled

pytestmark = pytest.mark.land

ROOT = Path(__file__).resolve().parents[3]
SETTINGS = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["etcdpy"]
COMPILED = SETTINGS["compiled"]
FUNCTIONS = ast.FunctionDef | ast.AsyncFunctionDef
LEVELS = {"debug", "info", "warn", "error", "fatal"}
SHOW = "import etcdpy.foundation.compilation as f, etcdpy.raft.core as g; print(f.is_compiled(), g.__file__)"


def compilation_in_new_process(pure: str) -> tuple[str, str]:
    environment = {**os.environ, "ETCDPY_PURE": pure}
    done = subprocess.run(
        [sys.executable, "-c", SHOW], env=environment, cwd="/", capture_output=True, text=True, check=True
    )
    compiled, path = done.stdout.split()
    return compiled, Path(path).suffix


def has_compiled_modules() -> bool:
    return any(Path(etcdpy.__path__[0], "net", "http2").glob("engine*.so"))


def test_sources_are_used_if_the_environment_demands_it() -> None:
    assert compilation_in_new_process("1") == ("False", ".py")


def test_compiled_modules_are_used_otherwise() -> None:
    compiled, suffix = compilation_in_new_process("0")
    assert compiled == str(has_compiled_modules())
    assert (suffix == ".py") is not has_compiled_modules()


def test_version_names_the_build() -> None:
    for pure, is_pure in (("1", True), ("0", not has_compiled_modules())):
        command = [sys.executable, "-m", "etcdpy", "--version"]
        printed = subprocess.check_output(command, env=os.environ | {"ETCDPY_PURE": pure}, cwd="/", text=True)
        assert printed.splitlines()[4] == ("Build: pure Python" if is_pure else "Build: compiled")


def test_compilation_of_this_process_follows_the_environment() -> None:
    assert is_compiled() is (has_compiled_modules() and os.environ.get("ETCDPY_PURE") == "0")


def test_compiled_modules_exist_and_do_not_log() -> None:
    """Compiled code has no frame, so a log line would contain the wrong caller."""
    found = {pattern: list((ROOT / "etcdpy").glob(pattern)) for pattern in COMPILED}
    assert [pattern for pattern, paths in found.items() if not paths] == []
    for path in itertools.chain(*found.values()):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Attribute) and node.attr in LEVELS:
                assert not is_logger(node.value), f"{path} logs in line {node.lineno}"


def test_no_nested_function_of_compiled_code_refers_to_a_nested_function() -> None:
    """The nested functions of a call share one object for their variables, so that would be a cycle."""
    paths = {path for pattern in COMPILED for path in (ROOT / "etcdpy").glob(pattern)}
    paths -= {ROOT / "etcdpy" / name for name in SETTINGS["not-compiled"]}
    found = [
        f"{path}: {outer.name} keeps {name}"
        for path in sorted(paths)
        for outer in ast.walk(ast.parse(path.read_text()))
        if isinstance(outer, FUNCTIONS)
        for name in captured_functions(outer)
    ]
    assert found == []


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("def a(): ...\ndef b(): a()", {"a"}),
        ("def a(): a()", {"a"}),
        ("a = lambda: 1\nrun(lambda: a())", {"a"}),
        ("def a(): ...\njob = start(a)\nrun(lambda: job.end())", {"job"}),
        ("def a(): ...\njob: Job = start(a)\nrun(lambda: job.end())", {"job"}),
        ("def a(): ...\nif x: b, n = wrap(a)\nuse(job := start(b))\nrun(lambda: job.end())", {"job"}),
        ("def a(): ...\ndef b(): ...\njob = start(a, b)", set()),
        ("last = max(all, key=lambda last: last.time)", set()),
    ],
)
def test_captured_functions_are_found(body, expected):
    assert captured_functions(ast.parse("def f():\n" + textwrap.indent(body, " ")).body[0]) == expected


def captured_functions(outer: ast.AST) -> set[str]:
    """Return the variables that nested functions use, and that are such a function or were made from one."""
    nodes = list(ast.walk(outer))[1:]
    nested = [node for node in nodes if isinstance(node, FUNCTIONS | ast.Lambda)]
    if not nested:
        return set()
    functions = {node.name for node in nested if isinstance(node, FUNCTIONS)}
    assignments = [node for node in nodes if isinstance(node, ast.Assign | ast.AnnAssign | ast.NamedExpr)]
    for node in assignments * len(assignments):  # a function may pass through several, in any order
        parts = list(ast.walk(node))
        if names_in(node) & functions or any(isinstance(part, ast.Lambda) for part in parts):
            names = [part for part in parts if isinstance(part, ast.Name)]
            functions |= {name.id for name in names if isinstance(name.ctx, ast.Store)}
    used = [names_in(node) - {argument.arg for argument in node.args.args} for node in nested]
    return functions & set().union(*used)


def names_in(node: ast.AST) -> set[str]:
    return {part.id for part in ast.walk(node) if isinstance(part, ast.Name)}


def is_logger(node: ast.expr) -> bool:
    name = node.attr if isinstance(node, ast.Attribute) else node.id if isinstance(node, ast.Name) else ""
    return name in {"log", "_log"}
