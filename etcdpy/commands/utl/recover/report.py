"""The output of `recover`: what each source has, the choice, and the next steps."""

from __future__ import annotations

import json
import shlex
import shutil
import sys
from dataclasses import dataclass
from typing import IO, TYPE_CHECKING

from etcdpy.commands.utl.recover.facts import Kind
from etcdpy.foundation.escaping import printable

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from etcdpy.commands.utl.recover.decision import Decision
    from etcdpy.commands.utl.recover.facts import Facts
    from etcdpy.state.cluster.bootstrap import Cluster


@dataclass(frozen=True, slots=True)
class NewMember:
    """The member that was built. `wal_dir` is empty unless its start needs that flag."""

    data_dir: str
    wal_dir: str
    cluster: Cluster
    client_url: str
    revision: int
    has_auth: bool


class Report:
    """Prints text as soon as it is known, or one JSON object when an `end_` method is called."""

    def __init__(self, *, is_json: bool) -> None:
        self._is_json = is_json
        self._fields: dict[str, object] = {}

    def show_sources(self, sources: Sequence[Facts]) -> None:
        self._fields["sources"] = [_source_fields(one) for one in sources]
        self._print(*map(_source_line, sources))

    def show_choice(self, decision: Decision) -> None:
        self._note(decision)
        self._print("", f"The choice is {decision.chosen}: {decision.reason}.")

    def end_dry_run(self) -> None:
        self._print("This was a dry run, so nothing was built.")
        self._end()

    def end_undecided(self, decision: Decision, commands: Mapping[str, str]) -> None:
        self._note(decision)
        self._fields["commands"] = commands
        self._print(
            "",
            f"Undecided ({decision.code}): {decision.reason}.",
            "You have to choose. Each command builds from one source, and gives up what only others have:",
            *(f"  {command}" for command in commands.values()),
            "No source is changed, so you can try each with another --data-dir.",
        )
        self._end()

    def end_built(self, member: NewMember, details: IO[str]) -> None:
        """Print the result. `details` is the report of the salvage or restore, which can be long."""
        local, steps = member.cluster.local, _next_steps(member)
        if self._is_json:
            self._fields |= {
                "data_dir": member.data_dir,
                "name": local.name,
                "peer_urls": local.peer_urls,
                "cluster_id": f"{member.cluster.id:x}",
                "new_revision": member.revision,
                "is_auth_enabled": member.has_auth,
                "next_steps": steps,
            }
            sys.stdout.write(self._json().removesuffix("}") + ',"report":')
            while piece := details.read(1 << 16):
                sys.stdout.write(piece.rstrip("\n"))
            sys.stdout.write("}\n")
            return
        shutil.copyfileobj(details, sys.stdout)
        self._print(
            "",
            f"Built {member.data_dir}: member {local.name} of a new cluster, at revision {member.revision}.",
        )
        if not member.has_auth:
            self._print("Warning: authentication is off, so every client that can connect has full access.")
        self._print("", "Next steps:", *(f"{number}. {step}" for number, step in enumerate(steps, 1)))

    def _note(self, decision: Decision) -> None:
        self._fields |= {"chosen": decision.chosen, "code": decision.code, "reason": decision.reason}

    def _print(self, *lines: str) -> None:
        if not self._is_json:
            sys.stdout.writelines(f"{printable(line)}\n" for line in lines)
            sys.stdout.flush()

    def _json(self) -> str:
        return json.dumps(self._fields, separators=(",", ":"))

    def _end(self) -> None:
        if self._is_json:
            sys.stdout.write(f"{self._json()}\n")


def _next_steps(member: NewMember) -> list[str]:
    local = member.cluster.local
    flags = [f"--name={local.name}", f"--initial-advertise-peer-urls={','.join(local.peer_urls)}"]
    flags += [f"--data-dir={member.data_dir}"]
    if member.wal_dir:
        flags.append(f"--wal-dir={member.wal_dir}")
    login = " and --join-password-file with the password of root" if member.has_auth else ""
    return [
        "Keep all old members stopped. With their old data, they could form a second cluster.",
        f"Start this member with its usual flags and {shlex.join(flags)}. "
        "To keep its usual paths, first move the new data into the place of the old.",
        f"Move the data of each other member away, and start it with --join={member.client_url}{login}.",
        "Clients can keep running. Their watches end as compacted, so they read all keys again. "
        "Leases and locks stay valid if the chosen source has them. "
        "If it may lack some, first restart the clients that hold locks.",
    ]


def _condition(source: Facts) -> str:
    if source.damage:
        return "damaged"
    return "intact" if source.is_verified else "readable"


def _last_digest(source: Facts) -> str:
    last = source.entries.get(source.last_index)
    return "" if last is None else last.content[:8]


def _source_line(source: Facts) -> str:
    """Return a line that does not depend on the other sources, so that machines can be compared."""
    parts = [f"{_condition(source)} {source.kind}"]
    if source.kind is not Kind.SNAPSHOT:
        history = f"history {source.history_id:x}" if source.history_id else "history unknown"
        parts += [
            f"timeline {source.timeline}" if source.timeline else history,
            f"term {source.last_term}",
            f"index {source.last_index}",
            f"entry {_last_digest(source) or 'unknown'}",
            f"committed {source.committed}",
        ]
    if source.revision is None:
        parts.append("revision unknown")
    else:
        parts.append(f"revision {'up to ' if source.pending_writes else ''}{source.revision_max}")
    if source.has_disagreement:
        parts.append("differs from another member")
    return f"{source.name}: {', '.join(parts)}" + (f" ({source.damage})" if source.damage else "")


def _source_fields(source: Facts) -> dict[str, object]:
    fields: dict[str, object] = {
        "source": source.name,
        "kind": source.kind,
        "condition": _condition(source),
        "damage": source.damage or None,
        "revision": source.revision,
        "revision_max": None if source.revision is None else source.revision_max,
    }
    if source.kind is not Kind.SNAPSHOT:
        fields |= {
            "cluster_id": f"{source.cluster_id:x}" if source.cluster_id else None,
            "history_id": f"{source.history_id:x}" if source.history_id else None,
            "timeline": source.timeline or None,
            "term": source.last_term,
            "index": source.last_index,
            "entry": _last_digest(source) or None,
            "committed": source.committed,
            "has_disagreement": source.has_disagreement,
        }
    return fields
