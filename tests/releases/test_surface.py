"""Programs keep working: everything that a release has offered still exists."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import pytest

from etcdpy import __version__
from etcdpy.commands.ctl import deprecated
from tests.releases import python_names, surface

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.filterwarnings(r"ignore:etcdpy\..* is deprecated:DeprecationWarning")
each_release = pytest.mark.parametrize("release", surface.RELEASES, ids=lambda path: path.name)


@pytest.fixture(scope="module")
def offered() -> set[surface.Fact]:
    commands = (*surface.command_facts(), *surface.tree_facts(deprecated.command_tree()))
    return {*commands, *surface.pytest_facts(), *surface.server_facts()}


def test_releases_are_recorded() -> None:
    released = {"71f7abd", "eadd071", "c9dae859", "8dcd93b7", "787c3b4e", "a6e5b428", "27ca04bf", "712c46bc"}
    assert released <= {release.name for release in surface.RELEASES}
    facts = set().union(*(surface.read(release / "surface.txt") for release in surface.RELEASES))
    kinds = {subject.split()[0] for subject, _ in facts}
    assert kinds == {"command", "grpc", "http", "metrics", "programs", "pytest", "python"}


@each_release
def test_the_version_differs_from_that_of_each_release(release: Path) -> None:
    """A backup makes a new base after an upgrade only if the version has changed."""
    assert (release / "version.txt").read_text().strip() != __version__


@each_release
def test_python_names_exist_with_compatible_signatures(release: Path) -> None:
    breaks = [
        f"{subject}: {item} {reason}"
        for subject, item in sorted(surface.read(release / "surface.txt"))
        if subject.startswith("python ")
        and (reason := python_names.find_break(subject.removeprefix("python "), item))
    ]
    assert breaks == []


@each_release
def test_commands_flags_routes_metrics_and_fixtures_exist(release: Path, offered: set[surface.Fact]) -> None:
    recorded = {fact for fact in surface.read(release / "surface.txt") if not fact[0].startswith("python ")}
    if sys.platform != "linux":
        recorded = {fact for fact in recorded if not fact[1].startswith(("process_", "os_fd_"))}  # from /proc
    assert sorted(recorded - offered) == []


def test_the_present_surface_can_be_recorded(tmp_path: Path, offered: set[surface.Fact]) -> None:
    facts = {*offered, *surface.python_facts()}
    surface.write(tmp_path / "surface.txt", facts)
    assert surface.read(tmp_path / "surface.txt") == facts


@pytest.mark.parametrize(
    ("old", "new", "is_compatible"),
    [
        ("(a, b=)", "(a, b=, c=, *, d=)", True),
        ("(a, *, b)", "(a=, b=)", True),
        ("(a, /)", "(b)", True),
        ("(*, a=)", "(**options)", True),
        ("(a)", "(b)", False),
        ("(a, b)", "(b, a)", False),
        ("(a, b=)", "(a)", False),
        ("(a, b=)", "(a, b)", False),
        ("(a, b=)", "(a, c=, b=)", False),
        ("(a, b=)", "(a, *, b=)", False),
        ("(a)", "(a, /)", False),
        ("(a)", "(a, *, b)", False),
        ("(*, a=)", "()", False),
        ("(*flags)", "()", False),
        ("(**options)", "(*, a=)", False),
    ],
)
def test_rule_for_signatures(old: str, new: str, is_compatible: bool) -> None:
    parse = python_names.parse_signature
    assert python_names.accepts_all_calls(parse(new), parse(old)) == is_compatible


@pytest.mark.parametrize(
    ("path", "description", "reason"),
    [
        ("etcdpy.missing", "name", "is gone"),
        ("etcdpy.client.Missing", "name", "is gone"),
        ("etcdpy.client.Client", "missing()", "is gone"),
        ("etcdpy.client.NotSent", "is:etcdpy.client.NotFound", "is not a base class any more"),
        ("etcdpy.embed.Server", "stop()", "has become async stop()"),
        ("etcdpy.client.AsyncClient", "close()", "has become async close()"),
        ("etcdpy.client.Client", "async status()", "has become status()"),
        ("etcdpy.testing.ports", "free_ports(number)", "has become free_ports(count"),
    ],
)
def test_breaks_are_found(path: str, description: str, reason: str) -> None:
    assert python_names.find_break(path, description).startswith(reason)
