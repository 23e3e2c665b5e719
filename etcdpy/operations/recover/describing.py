"""`recover --data-dir=DIR --dry-run`, which describes a member whatever its data is like."""

from contextlib import ExitStack
from dataclasses import replace
from typing import Any

from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.damage_check import is_bbolt
from etcdpy.operations.offline.lock import lock_for_reading
from etcdpy.operations.recover.description import describe_data
from etcdpy.operations.recover.directory import DirectorySource
from etcdpy.operations.recover.exchange import find_own_data
from etcdpy.operations.recover.replaced import UNREADABLE, read_copies, read_copy, summarize
from etcdpy.operations.salvage.source import check_source
from etcdpy.server.startup.unfinished_recovery import unfinished_exchange
lazy from etcdpy.operations.recover.facts import Facts
lazy from etcdpy.operations.recover.requests import TargetMember
lazy from etcdpy.server.startup.bootstrap import Layout


def describe_member(member: TargetMember) -> tuple[Facts | None, dict[str, Any]]:
    """Return the facts of a stopped member's data, if any, and its description. Raises CommandError."""
    layout = member.layout
    lock_timeout_s = member.lock_timeout_s
    if reason := unfinished_exchange(layout):
        raise CommandError(reason)
    with ExitStack() as stack:
        stack.enter_context(lock_for_reading(layout, lock_timeout_s))
        copies = read_copies(layout, lock_timeout_s)
        own = find_own_data(layout)
        if own is None:
            return None, describe_data(None, None, copies, in_use=False)
        source = None
        try:
            source = _open(own, member, stack)
            data = summarize(source)
        except UNREADABLE as error:
            data = read_copy(own, lock_timeout_s)
            damage = str(error).partition(". ")[0]
            data = replace(data, facts=replace(data.facts, damage=damage, is_end_unknown=True))
        return data.facts, describe_data(data, source, copies, in_use=own == layout)


def _open(layout: Layout, member: TargetMember, stack: ExitStack) -> DirectorySource:
    if is_bbolt(layout.backend):
        raise CommandError("it is a data directory of etcd")
    check_source(layout, member.allows_missing_log)
    source = DirectorySource(str(layout.data_dir), layout, member.lock_timeout_s, stack)
    entries = {**source.facts.entries, **source.read_entries(source.facts.windows)}
    source.facts = replace(source.facts, entries=entries)
    source.facts = source.verified()
    return source
