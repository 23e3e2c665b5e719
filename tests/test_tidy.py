"""The rules of our style that a program can check: sizes, docstrings, and a few habits.

A function has at most 70 lines besides its docstring, a file at most 800. `EXCEPTIONS` lists what is let
off; it may only shrink, so an entry that no longer breaks its rule fails as well.
"""

import ast
import importlib
import re
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, TypeGuard

import pytest

from tests.repository import PRODUCT_FOLDERS, ROOT, python_files

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.land

FUNCTION_LINES_MAX, FILE_LINES_MAX = 70, 800
FOLDERS = ("etcdpy", "protos", "tests", "benchmarks", "examples")
UNNUMBERED = re.compile(r"\b(TODO|FIXME|XXX)\b(?!\(\d+\))")
TEST_MODULE = re.compile(r"\btests(\.\w+)*\.test_\w+")
SYNC_MODULE, SYNCS = Path("etcdpy/foundation/fsync.py"), ("fsync", "fdatasync", "F_FULLFSYNC")
SYSTEMS = Path("etcdpy/foundation/systems")
SYSTEM_MODULES = ("fcntl", "resource", "msvcrt", "_winapi", "winreg")
SYSTEM_CHECKS = ("sys.platform", "sys.getwindowsversion", "os.name", "os.uname", "platform.system")
BROAD = {"Exception", "BaseException"}
# `sleep(0)` is no polling: it steps through the iterations of the event loop.
SLEEP = re.compile(r"(time|await asyncio)\.sleep\((?!0\)).*\)")
WAITING = Path("tests/support/waiting.py")
# These answer "no" or "nothing" for every error.
PATH_METHODS = ("exists", "is_dir", "is_file", "is_symlink", "is_mount", "is_socket", "is_fifo", "walk")
PATH_FUNCTIONS = ("exists", "lexists", "isdir", "isfile", "islink", "walk")
GLOBS = ("glob", "iglob", "rglob")
# Here the answer only chooses a hint, a refusal or one of several programs, or the object is no `Path`.
MAY_HIDE_ERRORS = (
    "commands/greeting.py",
    "operations/offline/unpacking.py",
    "config/sources.py",
    "foundation/installation.py",
    "foundation/systems/programs.py",
    "net/tls/files.py",
    "net/tls/openssl.py",
    "net/tls/private_file.py",
    "server/report/container.py",
)

# "path: complaint", as the test prints it.
EXCEPTIONS: frozenset[str] = frozenset()


SOURCES = python_files(FOLDERS)


def complaints(path: Path, text: str) -> Iterator[str]:
    """Everything in one file that breaks a rule."""
    tree = ast.parse(text)
    if text.count("\n") > FILE_LINES_MAX:
        yield f"{text.count(chr(10))} lines"
    if ast.get_docstring(tree) is None and text.strip() and not path.name.startswith("test_"):
        yield "no module docstring"
    is_product = path.parts[0] == "etcdpy"
    may_sync = not is_product or path in (SYNC_MODULE, SYSTEMS / "syncs.py")
    nodes = list(ast.walk(tree))
    for node in nodes:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            lines = function_lines(node)
            if lines > FUNCTION_LINES_MAX:
                yield f"{node.name} has {lines} lines"
        elif isinstance(node, ast.ExceptHandler) and hides_everything(node):
            yield f"an exception handler in line {node.lineno} hides every error"
        elif is_product and is_print(node):
            yield "calls print"
        elif not may_sync and is_sync(node):
            yield f"syncs without {SYNC_MODULE} in line {node.lineno}"
        elif isinstance(node, ast.ImportFrom) and node.module and is_missing(node.module):
            # Under TYPE_CHECKING, this would go unnoticed.
            yield f"imports {node.module}, which does not exist"
    yield from polling_loops(path, nodes)
    for comment in re.findall(r"#.*", text):
        if UNNUMBERED.search(comment):
            yield f"a task without an issue number: {comment}"


def function_lines(node: ast.FunctionDef | ast.AsyncFunctionDef) -> int:
    """Length from `def` to the end, without the docstring."""
    assert node.end_lineno is not None
    total = node.end_lineno - node.lineno + 1
    first = node.body[0]
    if ast.get_docstring(node) is None or first.end_lineno is None:
        return total
    return total - (first.end_lineno - first.lineno + 1)


def hides_everything(handler: ast.ExceptHandler) -> bool:
    broad = handler.type is None or (isinstance(handler.type, ast.Name) and handler.type.id in BROAD)
    return broad and all(isinstance(statement, ast.Pass) for statement in handler.body)


def is_print(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "print"


def is_sync(node: ast.AST) -> TypeGuard[ast.expr | ast.stmt]:
    """Whether a node names a sync of the operating system. Plain `fsync` is not durable on macOS."""
    if isinstance(node, ast.ImportFrom):
        return node.module in ("os", "fcntl") and any(one.name in SYNCS for one in node.names)
    if isinstance(node, ast.Attribute):
        return node.attr in SYNCS and ast.unparse(node.value) in ("os", "fcntl")
    return isinstance(node, ast.Constant) and node.value in SYNCS


def polling_loops(path: Path, nodes: list[ast.AST]) -> Iterator[str]:
    """Loops in tests and benchmarks that do nothing but sleep, and perhaps check a deadline."""
    if path.parts[0] == "etcdpy" or path.is_relative_to("tests/simulation"):  # its clock is simulated
        return
    for node in nodes:
        if isinstance(node, ast.While):
            work = [statement for statement in node.body if not isinstance(statement, ast.Assert)]
            if len(work) == 1 and SLEEP.fullmatch(ast.unparse(work[0])):
                yield f"polls in line {node.lineno}: use {WAITING}"


def is_missing(module: str) -> bool:
    """Whether a module is one of ours and has no file."""
    path = ROOT.joinpath(*module.split("."))
    return module.startswith(FOLDERS) and not path.is_dir() and not path.with_suffix(".py").exists()


def habits(text: str) -> Iterator[str]:
    """Packed assignments and variables named `one` in a file of the product."""
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Assign) and is_packed(node):
            yield f"line {node.lineno} assigns several things: give each a line"
        elif binds_one(node):
            yield f"line {node.lineno} has a variable `one`: name it for what it holds"


def is_packed(assignment: ast.Assign) -> bool:
    """Whether an assignment is chained or parallel. Unpacking is neither, nor is `a, b = b, []`."""
    if len(assignment.targets) > 1:
        return True
    targets = assignment.targets[0]
    values = assignment.value
    if not lists_elements(targets) or not lists_elements(values):
        return False
    if isinstance(values, ast.IfExp) or len(targets.elts) > 2:
        return True
    return set(map(ast.unparse, targets.elts)).isdisjoint(map(ast.unparse, values.elts))


def lists_elements(node: ast.expr) -> bool:
    if isinstance(node, ast.IfExp):
        return lists_elements(node.body) and lists_elements(node.orelse)
    return isinstance(node, ast.Tuple | ast.List)


def binds_one(node: ast.AST) -> bool:
    if isinstance(node, ast.Name):
        return node.id == "one" and isinstance(node.ctx, ast.Store)
    if isinstance(node, ast.ExceptHandler | ast.MatchAs | ast.MatchStar):
        return node.name == "one"
    return isinstance(node, ast.arg) and node.arg == "one"


def system_differences(text: str) -> Iterator[str]:
    """Imports of modules that only some systems have, and checks of which system this is."""
    for node in ast.walk(ast.parse(text)):
        names = []
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names = [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]
        elif isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            names = [f"{node.value.id}.{node.attr}"]
        for name in names:
            if name in SYSTEM_MODULES or name in SYSTEM_CHECKS:
                yield f"line {node.lineno} uses {name}: move that to {SYSTEMS}"


def hidden_errors(text: str) -> Iterator[str]:
    """Questions about a path that take an error for "no". `os.DirEntry` raises it, and is named `entry`."""
    for node in ast.walk(ast.parse(text)):
        is_bare_call = isinstance(node, ast.Call) and not node.args
        asked = node.func if is_bare_call else node
        if isinstance(asked, ast.Attribute) and asked.attr in (*PATH_METHODS, *PATH_FUNCTIONS, *GLOBS):
            owner = ast.unparse(asked.value)
            is_method = asked.attr in PATH_METHODS and owner != "entry" and (is_bare_call or owner == "Path")
            if is_method or owner in ("os", "os.path") or asked.attr in GLOBS:
                yield f"line {node.lineno} uses {asked.attr}: use etcdpy.foundation.paths"


def imported_test_files(text: str) -> Iterator[str]:
    """Imports of test files, also by their dotted name in a string, as in the program of a subprocess."""
    for node in ast.walk(ast.parse(text)):
        names = []
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            package = f"tests.{node.module or ''}".rstrip(".") if node.level else node.module
            names = [f"{package}.{alias.name}" for alias in node.names]
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            names = [node.value]
        for name in names:
            if found := TEST_MODULE.search(name):
                yield f"line {node.lineno} imports {found[0]}: move what is shared to a helper module"


def test_nothing_imports_a_test_file() -> None:
    paths = [*python_files((*FOLDERS, "deploy", ".ci")), *(Path(path.name) for path in ROOT.glob("*.py"))]
    paths.remove(Path("tests/attacks/test_long.py"))  # imports no helper: it runs those tests in a loop
    texts = {path: (ROOT / path).read_text("utf-8") for path in paths}
    suspects = {path: text for path, text in texts.items() if re.search(r"(?<!def )\btest_", text)}
    found = [f"{path}: {use}" for path, text in suspects.items() for use in imported_test_files(text)]
    assert not found, "\n".join(found)
    absolute = ("import tests.a.{}", "from tests.{} import b", "from tests.a import b, {}")
    for line in (*absolute, "from .{} import b", "from . import {}", "run('import tests.a.{}')"):
        assert len(list(imported_test_files(line.format("test_a")))) == 1, line
    assert not list(imported_test_files("from aiohttp.test_utils import a; run('tests/test_a.py')"))


def test_no_question_about_a_path_hides_an_error() -> None:
    found = {
        path: list(hidden_errors((ROOT / path).read_text("utf-8"))) for path in python_files(("etcdpy",))
    }
    for name in MAY_HIDE_ERRORS:
        assert found.pop(Path("etcdpy", name)), f"{name} needs no exception"
    assert not {path: uses for path, uses in found.items() if uses}
    methods = ("path.exists()", "(a / b).is_dir()", "filter(Path.is_file, paths)", "path.rglob('*')")
    for line in (*methods, "os.path.isdir(a)", "map(os.path.lexists, a)", "glob.glob(a)", "os.walk(a)"):
        assert len(list(hidden_errors(line))) == 1, line
    assert not list(hidden_errors("node.is_dir; wal.exists(a); entry.is_dir(); glob.escape(a)"))


def test_only_one_package_knows_the_operating_system() -> None:
    paths = [path for path in python_files(("etcdpy",)) if not path.is_relative_to(SYSTEMS)]
    found = [
        f"{path}: {use}" for path in paths for use in system_differences((ROOT / path).read_text("utf-8"))
    ]
    assert not found, "\n".join(found)
    imports = ("import os, fcntl", "def f(): import resource as r", "from fcntl import flock")
    checks = ("sys.platform == 'linux'", "from sys import platform", "os.name", "platform.system()")
    for line in (*imports, *checks):
        assert len(list(system_differences(line))) == 1, line
    assert not list(system_differences("resource = place.resource; platform.clock(); platform.machine()"))


def test_files_are_tidy() -> None:
    assert len(SOURCES) > 1000
    found = {f"{path}: {one}" for path in SOURCES for one in complaints(path, (ROOT / path).read_text())}
    assert found <= EXCEPTIONS, "\n".join(sorted(found - EXCEPTIONS))
    assert found >= EXCEPTIONS, f"no longer needed: {sorted(EXCEPTIONS - found)}"


def test_the_product_has_no_packed_assignment_and_no_variable_named_one() -> None:
    paths = python_files(PRODUCT_FOLDERS)
    assert {path.parts[0] for path in paths} == set(PRODUCT_FOLDERS)
    found = [f"{path}: {habit}" for path in paths for habit in habits((ROOT / path).read_text())]
    assert not found, "\n".join(found)


def test_each_rule_can_fail() -> None:
    """A rule that finds nothing in its own counter-example is no rule."""
    long_function = "def f():\n" + "    x = 1\n" * FUNCTION_LINES_MAX
    untidy = (
        "from etcdpy.missing import x\nfrom os import fsync\nos.fdatasync(1)\ngetattr(os, 'fsync')\n"
        f"{long_function}try:\n    pass\nexcept Exception:\n    pass\nprint(1)  # TO"
        "DO later\n" + "\n" * FILE_LINES_MAX
    )
    assert len(list(complaints(Path("etcdpy/untidy.py"), untidy))) == 10
    assert list(complaints(Path("tests/test_untidy.py"), "while not ready():\n    time.sleep(0.1)\n"))
    packed = ("a, b = 1, 2", "a, b = b + 1, 0", "a = b = 0", "[a, b] = 1, 2")
    disguised = ("a, b, c = b, 1, 2", "a, b = (1, 2) if c else (3, 4)")
    named_one = ("one = 1", "for one in a: pass", "[0 for one in a]", "lambda one: 0", "def heal(one): pass")
    captured = ("try: pass\nexcept OSError as one: pass", "match a:\n    case one: pass")
    for line in (*packed, *disguised, *named_one, *captured):
        assert len(list(habits(line))) == 1, line
    for line in ("a, b = b, a", "taken, self.queue = self.queue, []", "a, b = pair", "cut(one=a)"):
        assert not list(habits(line)), line


def compiled_files() -> list[Path]:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["etcdpy"]
    found = {path for pattern in settings["compiled"] for path in (ROOT / "etcdpy").glob(pattern)}
    left_out = {ROOT / "etcdpy" / name for name in settings["not-compiled"]}
    assert left_out <= found
    return sorted(found - left_out)


def compiled_classes() -> dict[str, tuple[Path, list[str], bool]]:
    """Classes of what is compiled: their file, their bases, and whether they write their constructor out."""
    found: dict[str, tuple[Path, list[str], bool]] = {}
    for path in compiled_files():
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ClassDef):
                bases = [ast.unparse(base) for base in node.bases]
                methods = {item.name for item in node.body if isinstance(item, ast.FunctionDef)}
                found[node.name] = (path.relative_to(ROOT), bases, "__init__" in methods)
    return found


def derives(name: str, of: str, classes: dict[str, tuple[Path, list[str], bool]]) -> bool:
    bases = classes[name][1] if name in classes else []
    return of in bases or any(derives(base, of, classes) for base in bases)


def test_compiled_classes_do_not_inherit_their_constructor() -> None:
    """Compiled by mypyc, instances of one that does are never freed, nor is what they hold. Exceptions and
    protocols are spared.
    """
    classes = compiled_classes()
    leaking = {
        f"{path}: {name}"
        for name, (path, bases, has_constructor) in classes.items()
        if not has_constructor
        and any(base in classes for base in bases)
        and not derives(name, "Exception", classes)
        and "Protocol" not in bases
    }
    assert len(classes) > 100
    assert not leaking


CONSTANT = re.compile(r"(?m)^(_?[A-Z][A-Z0-9_]+)(?:: (?!Final)[^=\n]+)? = (?!TypeVar)")


def test_constants_of_compiled_modules_are_final() -> None:
    """Compiled code looks the others up in a dictionary at each use."""
    found = {
        f"{path.relative_to(ROOT)}: {name}"
        for path in compiled_files()
        for name in CONSTANT.findall(path.read_text())
    }
    assert not found


def test_benchmarks_can_be_imported() -> None:
    """CI runs no benchmarks, so a moved class would only be noticed by the next person who needs them."""
    names = [".".join(path.with_suffix("").parts) for path in SOURCES if path.parts[0] == "benchmarks"]
    assert [importlib.import_module(name) for name in names]
