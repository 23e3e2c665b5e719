"""Compiles the modules listed in `pyproject.toml` with mypyc; all other settings are in `pyproject.toml`.

The modules are translated to C as one group, so that calls between them are C calls. `ETCDPY_PURE` in the
environment decides: `1` never compiles, `0` fails if compiling is impossible. Without it, a machine without a
compiler or Python headers gets only the sources, which do the same more slowly. So does one where compiling
fails. Editable installs are never compiled. In a working tree, `ETCDPY_PURE=0 python setup.py build_ext
--inplace` compiles the modules and `python setup.py clean_inplace` removes them.
"""

import gc
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

from setuptools import Command, setup
from setuptools.command.build_ext import build_ext
from setuptools.errors import CompileError

if TYPE_CHECKING:
    from setuptools import Extension

ROOT = Path(__file__).resolve().parent
SETTINGS = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["etcdpy"]
BUILD_DIRECTORY = "build/setup"
C_DIRECTORY = f"{BUILD_DIRECTORY}/c"
# The C code for one run of the compiler. More would take more memory, and leave cores idle at the end.
BATCH_BYTES = 1 << 20
COMMANDS = frozenset({"bdist_wheel", "build", "build_ext", "install"})
PURE = os.environ.get("ETCDPY_PURE", "")
MUST_COMPILE = PURE == "0"
PROBE = "#include <Python.h>\nint main(void) { return Py_IsInitialized(); }\n"
# This file reads mypyc's C files, which any feature release may change. pip would hide the failure, and
# install the slow build. Try `ETCDPY_PURE=0 pip install .` before raising the bound here and in `dev`.
MYPY = "mypy>=2.5,<2.6"
MYPY_FLAGS = ("--config-file=", "--ignore-missing-imports", "--follow-imports=silent", "--no-error-summary")


# Generated code mostly calls Python's API, so these optimizations of GCC find little. They take a quarter of
# its time, so only the hottest modules get them.
SKIPPED_PASSES = (
    *("inline-functions-called-once", "ipa-modref", "ipa-pure-const", "ipa-reference"),
    *("ipa-reference-addressable", "tree-bit-ccp", "tree-dominator-opts", "tree-dse", "tree-fre"),
    *("tree-loop-optimize", "tree-pta", "tree-reassoc", "tree-sink", "tree-slsr", "tree-sra"),
    *("ssa-backprop", "thread-jumps", "cprop-registers", "dse", "forward-propagate", "if-conversion"),
    *("if-conversion2", "move-loop-invariants", "shrink-wrap", "split-wide-types"),
)
FEWER_PASSES = tuple(f"-fno-{name}" for name in SKIPPED_PASSES)


class ParallelBuild(build_ext):
    """Compiles extensions, and the C files of each, in parallel; setuptools does neither by default."""

    def initialize_options(self) -> None:
        super().initialize_options()
        self.parallel = os.cpu_count()

    def build_extensions(self) -> None:
        library, *loaders = self.extensions
        loader_flags = self.precompile("loader", "#include <Python.h>\n", loaders[0], ())
        flags = {source: loader_flags for loader in loaders for source in loader.sources}
        generated = {source for source in library.sources if Path(source).match("__native*")}
        hottest = generated & {c_file_of(path) for path in find_modules(SETTINGS["hottest"])}
        library.sources = sorted({*library.sources} - generated)  # mypyc's run-time library
        for name, sources, passes in (
            ("hottest", hottest, ()),
            ("others", generated - hottest, supported(*FEWER_PASSES)),
        ):
            batches = join_sources(name, sorted(sources))
            library.sources += batches
            flags |= dict.fromkeys(batches, self.precompile(name, library_header(), library, passes))
        compile_all = self.compiler.compile
        with ThreadPoolExecutor(os.cpu_count()) as pool:

            def compile_each(sources: list[str], **options: Any) -> list[str]:
                def compile_one(source: str) -> list[str]:
                    return compile_all([source], extra_preargs=flags.get(source), **options)

                return [path for paths in pool.map(compile_one, sources) for path in paths]

            self.compiler.compile = compile_each  # type: ignore[method-assign]
            super().build_extensions()

    def precompile(self, name: str, text: str, extension: Extension, flags: tuple[str, ...]) -> list[str]:
        """Precompile a header, which saves a fifth of the time. Return `flags` and those that use it."""
        header = Path(C_DIRECTORY, f"{name}.h")
        source = header.with_suffix(".c")  # setuptools compiles no file named .h
        for path in (header, source):
            path.write_text(text)
        try:
            (result,) = self.compiler.compile(
                [str(source)],
                output_dir=self.build_temp,
                include_dirs=extension.include_dirs,
                extra_preargs=[*flags, "-x", "c-header"],
                extra_postargs=extension.extra_compile_args,
            )
        except CompileError:
            return [*flags]
        shutil.move(result, f"{header}.gch")
        return [*flags, "-include", str(header)]


class CleanInplace(Command):
    """Removes the compiled modules from the working tree."""

    user_options: ClassVar[list[tuple[str, str, str]]] = []

    def initialize_options(self) -> None: ...

    def finalize_options(self) -> None: ...

    def run(self) -> None:
        suffix = sysconfig.get_config_var("EXT_SUFFIX")
        for path in [*ROOT.glob(f"etcdpy__mypyc{suffix}"), *(ROOT / "etcdpy").rglob(f"*{suffix}")]:
            path.unlink()


def can_compile(*flags: str) -> bool:
    """Return whether a C file that includes Python's headers can be compiled with these flags."""
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")
    include = sysconfig.get_path("include")
    with tempfile.TemporaryDirectory() as folder:
        source = Path(folder, "probe.c")
        source.write_text(PROBE)
        command = [*compiler, *flags, f"-I{include}", "-c", str(source), "-o", str(Path(folder, "probe.o"))]
        try:
            return subprocess.run(command, capture_output=True, check=False).returncode == 0
        except OSError:
            return False


def supported(*flags: str) -> tuple[str, ...]:
    """Return the flags if the compiler knows all of them, and otherwise none."""
    return flags if can_compile("-Werror", *flags) else ()


def is_building() -> bool:
    """Return whether this run builds anything; `setup.py` is also run for metadata and requirements."""
    return not COMMANDS.isdisjoint(sys.argv)


def library_header() -> str:
    """Return what each generated file includes. Code that only runs at import is not worth optimizing."""
    headers = ("__native_etcdpy.h", "__native_internal_etcdpy.h")
    imports = re.findall(r"char \w+__top_level__\(void\)", Path(C_DIRECTORY, headers[1]).read_text())
    lines = [f'#include "{header}"' for header in headers]
    lines += [f'{function} __attribute__((optimize("O0")));' for function in imports]
    return "\n".join(lines) + "\n"


def compiled_modules() -> list[Extension]:
    """Return the shared library with the code of all listed modules, then an extension that loads each."""
    from mypyc.build import mypycify

    paths = find_modules(SETTINGS["compiled"]) - find_modules(SETTINGS["not-compiled"])
    gc.disable()  # mypyc frees next to nothing
    extensions = mypycify(
        [*MYPY_FLAGS, f"--cache-dir={os.devnull}", *sorted(paths)],
        opt_level=str(SETTINGS["optimization"]),
        debug_level="0",
        multi_file=True,
        group_name="etcdpy",
        target_dir=C_DIRECTORY,
    )
    use_current_throw()
    flags = (
        "-w",  # looking for warnings takes a sixth of the time
        *supported("-ftrack-macro-expansion=0"),  # only warnings need it
        *supported("-fno-plt"),  # saves a jump in each call of Python's API
    )
    for extension in extensions:
        extension.extra_compile_args = [*extension.extra_compile_args, *flags]
    for loader in extensions[1:]:
        loader.extra_compile_args.append("-O0")  # it runs once
    return extensions


def use_current_throw() -> None:
    """Make compiled coroutines pass an exception on as one argument.

    mypyc passes three, which Python has deprecated. Each cancellation would warn, and would become an error
    in a program that embeds a member and treats warnings as errors.
    """
    path = Path(C_DIRECTORY, "misc_ops.c")
    path.write_text(path.read_text().replace("(_m, type, value, traceback, NULL)", "(_m, value, NULL)"))


def find_modules(patterns: list[str]) -> set[str]:
    paths = (path for pattern in patterns for path in ROOT.glob(f"etcdpy/{pattern}"))
    return {str(path.relative_to(ROOT)) for path in paths if path.name != "__init__.py"}


def c_file_of(module: str) -> str:
    """Return the C file that mypyc writes for the path of a module."""
    return f"{C_DIRECTORY}/__native_{'___'.join(Path(module).with_suffix('').parts)}.c"


def join_sources(name: str, sources: list[str]) -> list[str]:
    """Return a few C files that include all of these, because each start of the compiler takes time."""
    batches: defaultdict[int, list[str]] = defaultdict(list)
    for source, end in zip(sources, accumulate(map(os.path.getsize, sources)), strict=True):
        batches[end // BATCH_BYTES].append(f'#include "{Path(source).name}"\n')
    paths = {f"{C_DIRECTORY}/{name}_{number}.c": lines for number, lines in batches.items()}
    for path, lines in paths.items():
        Path(path).write_text("".join(lines))
    return list(paths)


def build(extensions: list[Extension]) -> None:
    setup(
        options={"build": {"build_base": f"{BUILD_DIRECTORY}/base"}},
        ext_modules=extensions,
        cmdclass={"build_ext": ParallelBuild, "clean_inplace": CleanInplace},
    )


def main() -> None:
    os.chdir(ROOT)
    compiles = MUST_COMPILE or (PURE == "" and sys.platform != "win32" and can_compile())
    if not is_building():
        setup(
            setup_requires=[MYPY, "types-protobuf"] if compiles else [],
            cmdclass={"build_ext": ParallelBuild, "clean_inplace": CleanInplace},
        )
        return
    # setuptools installs whatever an earlier build has left there, even modules that no longer exist.
    shutil.rmtree(BUILD_DIRECTORY, ignore_errors=True)
    if not compiles:
        build([])
        return
    try:
        build(compiled_modules())
    except (Exception, SystemExit) as failure:
        if MUST_COMPILE:
            raise
        sys.stderr.write(f"compiling failed, installing only the sources: {failure}\n")
        shutil.rmtree(BUILD_DIRECTORY, ignore_errors=True)
        build([])


main()
