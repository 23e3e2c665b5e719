"""The choice between compiled modules and sources (`ETCDPY_PURE`)."""

from __future__ import annotations

import ast
import itertools
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import etcdpy
from etcdpy.foundation.compilation import is_compiled

ROOT = Path(__file__).resolve().parents[3]
COMPILED = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["etcdpy"]["compiled"]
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


def is_logger(node: ast.expr) -> bool:
    name = node.attr if isinstance(node, ast.Attribute) else node.id if isinstance(node, ast.Name) else ""
    return name in {"log", "_log"}
