"""The public surface of the installed etcdpy, and the file in which that of a release is recorded.

A surface is a set of facts. A fact is a subject, such as `command etcdpyctl get`, and one item that the
subject offers, such as `--limit=int`. A file lists each subject with its items indented below it.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import importlib.metadata
import io
import itertools
import re
import tempfile
import textwrap
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.client import Client
from etcdpy.testing import cluster, pytest_plugin
from tests.releases import python_names
from tests.support.scrape import fetch, scrape

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from etcdpy.commands.commandline.parser import Command

Fact = tuple[str, str]

RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/surface.txt"))
INDENT = "    "


def python_facts() -> Iterator[Fact]:
    return ((f"python {path}", item) for path, item in python_names.describe_all())


def command_facts() -> Iterator[Fact]:
    """Yield the subcommands and flags of all programs. A flag that takes a value has its type."""
    from etcdpy.commands import cli
    from etcdpy.commands.ctl import main as ctl
    from etcdpy.commands.proxy.gateway import GATEWAY
    from etcdpy.commands.proxy.grpc_proxy import GRPC_PROXY
    from etcdpy.commands.utl import main as utl
    from etcdpy.config import sources

    scripts = importlib.metadata.entry_points(group="console_scripts")
    yield from (("programs", script.name) for script in scripts if script.module.startswith("etcdpy."))
    for name in sources.all_names():
        kind = sources.type_of(name)
        yield "command etcdpy", f"--{name}" if kind.is_bool else f"--{name}={kind.go_type}"
    yield from (("command etcdpy", name) for name in cli.SUBCOMMANDS)
    for root in (ctl.ROOT, utl.ROOT, GATEWAY, GRPC_PROXY):
        yield from tree_facts(root)
    with contextlib.redirect_stdout(io.StringIO()) as page, contextlib.suppress(SystemExit):
        cluster.main(["--help"])
    for flag in re.findall(r"\[(--[\w-]+)", page.getvalue()):
        yield "command python -m etcdpy.testing.cluster", flag


def tree_facts(command: Command) -> Iterator[Fact]:
    subject = f"command {command.path}"
    for flag in command.flags:
        value = f"={flag.type_name}" if flag.type_name else ""
        yield subject, f"--{flag.name}{value}"
        if flag.short:
            yield subject, f"-{flag.short}{value}"
    for child in command.commands:
        yield subject, child.name
        yield from tree_facts(child)


def pytest_facts() -> Iterator[Fact]:
    for name, value in vars(pytest_plugin).items():
        if is_fixture(value):
            yield "pytest fixtures", name
    parser = pytest.Parser(_ispytest=True)
    pytest_plugin.pytest_addoption(parser)
    for option in parser.getgroup("etcdpy").options:
        yield from (("pytest options", name) for name in option.names())
    yield "pytest markers", pytest_plugin.MARKER


def is_fixture(value: object) -> bool:
    """Return whether this is a fixture. Before pytest 8.4, fixtures are functions with an attribute."""
    return hasattr(value, "_fixture_function_marker") or hasattr(value, "_pytestfixturefunction")


def server_facts() -> list[Fact]:
    """Return the gRPC methods, HTTP routes and metrics of a running member that has everything enabled."""

    async def collect(directory: Path) -> list[Fact]:
        config = dataclasses.replace(
            embed.Config.for_test(directory), enable_v2=True, enable_pprof=True, metrics="extensive"
        )
        async with embed.member(config) as server:
            types = await asyncio.to_thread(metric_types, server.client_urls[0].removeprefix("http://"))
            # A metric of peers is not on the page until it has a series.
            types |= {family.name: family.kind for family in server._metric_families()}
            return [*route_facts(server), *((f"metrics {kind}", name) for name, kind in types.items())]

    with tempfile.TemporaryDirectory() as directory:
        return asyncio.run(collect(Path(directory)))


def metric_types(endpoint: str) -> dict[str, str]:
    """Return the type of each metric, after requests that create those which start without a series."""
    with Client(endpoint) as client:
        client.put("key", "value")
    for path in ("/health", "/livez", "/readyz"):
        fetch(endpoint, path)
    return scrape(endpoint).types


def route_facts(server: embed.Server) -> Iterator[Fact]:
    """Yield what the routers of a member serve. No request lists that, so this reads their tables."""
    for path in server._listeners._router.paths:
        service, method = path[1:].split("/")
        yield f"grpc {service}", method
    site = server._listeners.http.handler.__self__
    yield from (("http client port", path) for path in (*site._routes, *site._gateway.paths))
    yield from (("http peer port", path) for path in server.peers._listener._routes)


def read(path: Path) -> set[Fact]:
    """Return the facts of a file."""
    facts, subject = set(), ""
    for line in path.read_text().splitlines():
        if line.startswith(INDENT):
            facts |= {(subject, item) for item in ([line.strip()] if "(" in line else line.split())}
        else:
            subject = line
    return facts


def write(path: Path, facts: Iterable[Fact]) -> None:
    """Write facts to a file. A signature has its own line; other items share lines."""
    lines = []
    for subject, group in itertools.groupby(sorted(set(facts)), key=lambda fact: fact[0]):
        items = [item for _, item in group]
        words = " ".join(item for item in items if "(" not in item)
        wrapped = textwrap.wrap(words, 106, break_long_words=False, break_on_hyphens=False)
        lines += [subject, *(INDENT + line for line in (*wrapped, *(one for one in items if "(" in one)))]
    path.write_text("\n".join(lines) + "\n")
