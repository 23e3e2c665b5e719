"""A new command must not make an abbreviation ambiguous that has worked in a release.

Flags have no abbreviations apart from their short forms, which `test_surface.py` checks.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from etcdpy.commands.ctl import deprecated
from etcdpy.commands.ctl.commands import ROOT
from etcdpy.commands.utl import main as utl
from tests.releases import surface

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.commands.commandline.parser import Command


def find_breaks(group: Command, facts: set[surface.Fact]) -> Iterator[str]:
    """Yield the abbreviations in a group and below that no longer select the release's command."""
    released = [command for command in group.commands if (f"command {group.path}", command.name) in facts]
    for command in released:
        for length in range(1, len(command.name) + 1):
            word = command.name[:length]
            rivals = [other for other in released if other is not command and other.name.startswith(word)]
            # etcd's commands have always taken precedence over etcdpy's.
            has_worked = all(rival.is_addition and not command.is_addition for rival in rivals)
            if has_worked and group.child(word, by_prefix=True) is not command:
                yield f"{group.path} {word}"
        yield from find_breaks(command, facts)


def test_the_abbreviations_of_the_last_release_keep_their_meaning() -> None:
    # A release records only what it has added.
    facts = set().union(*(surface.read(release / "surface.txt") for release in surface.RELEASES))
    for root in (ROOT, deprecated.command_tree(), utl.ROOT):
        assert list(find_breaks(root, facts)) == []


def test_a_rival_is_found() -> None:
    rival = replace(ROOT.commands[0], name="hide", is_addition=True)
    tree = replace(ROOT, commands=(*ROOT.commands, rival))
    facts = set(surface.tree_facts(ROOT))
    assert list(find_breaks(tree, facts)) == ["etcdpyctl h", "etcdpyctl hi"]
