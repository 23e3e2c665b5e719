"""The output of `recover`: what each source has, the choice, and the next steps."""

import json
import shutil
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import IO, Final, NamedTuple
lazy from pathlib import Path

from etcdpy.foundation.escaping import printable
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.operations.backup.catalog import time_text
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.recover.decision import Code
from etcdpy.operations.recover.facts import SourceKind
from etcdpy.operations.recover.way_back import describe
from etcdpy.server.startup.unfinished_recovery import in_place_command
lazy from etcdpy.operations.backup.catalog import TimelineCatalog
lazy from etcdpy.operations.recover.decision import Decision
lazy from etcdpy.operations.recover.facts import Facts
lazy from etcdpy.operations.recover.moves import Moved
lazy from etcdpy.operations.recover.replaced import OldData
lazy from etcdpy.operations.recover.way_back import Plan, WayBack
lazy from etcdpy.server.startup.bootstrap import Layout
lazy from etcdpy.state.cluster.bootstrap import Cluster

_AFTER_GOING_BACK: Final = (
    "Start the members. Restart the clients that have used the other cluster, because the revision goes back."
)
_ADVICE: Final = {
    Code.FOREIGN: "Choose the cluster that your clients have used.",
    Code.UNRELATED: "Choose the cluster that your clients have used.",
    Code.CONFLICT: "Choose the side that your clients have used.",
    Code.TIMELINE: "Choose the side that your clients have used. `etcdpyutl backup list` describes each.",
    Code.REJECTED: "Choose the cluster that you have gone back to, unless that was a mistake.",
    Code.DISAGREEMENT: "Choose a member of the majority.",
    Code.DAMAGED: "A damaged directory is salvaged, and the report lists the keys that it has lost.",
    Code.SALVAGE: "If you have a backup or another member's data, add it as a source instead.",
}


@dataclass(frozen=True, slots=True)
class NewMember:
    """The member that was built.

    Attributes:
        wal_dir: empty unless its start needs that flag.
        client_url: empty if it is unknown.
        fenced: the ids of the old members that it fences. None if it fences no cluster.
    """

    data_dir: str
    wal_dir: str
    cluster: Cluster
    client_url: str
    revision: int
    has_auth: bool
    fenced: frozenset[int] | None


class Choice(NamedTuple):
    """A command that recovers from one source, and the writes that it would lose."""

    command: str
    losses: Sequence[str]


class RecoveryReport:
    """Prints text as soon as it is known, or one JSON object when an `end_` method is called.

    Args:
        has_script: whether a script takes the next steps, so that the text leaves them out.
        script: the command of a script that takes `--go-back=ID` and `--recover`, for the text to name.
    """

    def __init__(self, *, is_json: bool, has_script: bool = False, script: str = "") -> None:
        self._has_script = has_script
        self._script = script
        self.is_json = is_json
        self.warnings: list[str] = []
        self._left_out: dict[str, list[str]] = {}
        self._fields: dict[str, object] = {"left_out_timelines": self._left_out}

    def show_sources(self, sources: Sequence[Facts]) -> None:
        self._fields["sources"] = [_source_fields(source) for source in sources]
        self._print(*map(_source_line, sources))

    def show_left_out(self, name: str, timelines: Sequence[TimelineCatalog]) -> None:
        self._left_out[name] = [timeline.id for timeline in timelines]
        for timeline in timelines:
            end = timeline.newest()
            extent = (
                "no data" if end is None else f"up to revision {end.revision} at {time_text(end.time_ns)}"
            )
            self._print(f"{name}: left out timeline {timeline.id} ({timeline.timeline.reason}), {extent}")

    def show_left_out_writes(self, writes: Mapping[str, int | None]) -> None:
        self._fields["left_out_writes"] = writes

    def show_displaced(self, name: str, data: OldData | None) -> None:
        """Warn at once about the data that going back is about to set aside."""
        if data is None or not data.facts.has_data:
            return
        warning = f"{name} had {describe(data.facts)}. The writes that only it has are left out"
        warning += " (their number is unknown)"
        self._print(f"Warning: {warning}.")
        self.warnings += [warning] * self.is_json

    def show_choice(self, decision: Decision) -> None:
        self._note(decision)
        self._print("", f"The choice is {decision.chosen}: {decision.reason}.")

    def show_scope(self, replaced: Sequence[str], copied: Sequence[str], *, fences: bool) -> None:
        """Say which data belongs to clusters that `--in-place` replaces, and which does not."""
        self._fields |= {"replaces": replaced, "copies": copied}
        if replaced:
            more = f", and of {len(replaced) - 3} more copies and sources" if len(replaced) > 4 else ""
            named = replaced[:3] if more else replaced
            self._print(f"This recovery replaces the cluster of {' and of '.join(named)}{more}.")
        if replaced and not fences:
            self._advise(
                "With --skip-peer-check, neither side is fenced. Logs and doctor report if they meet."
            )
        if copied:
            self._print(
                f"It is only a copy of {' and of '.join(copied)}, whose cluster does not list this member's "
                "peer URL. Neither of the two fences the other."
            )

    def show_other_member(self, name: str) -> None:
        self._fields["run_on"] = name
        self._print(f"That is a description, so run the command with --in-place on the member {name}.")

    def add_description(self, description: Mapping[str, object]) -> None:
        self._fields["description"] = description

    def end_described(self, layout: Layout, facts: Facts | None, description: Mapping[str, object]) -> None:
        if facts is None:
            self._fields = {"condition": "empty", "has_data": False}
            self._print(f"{layout.data_dir} has no data.")
        else:
            self._fields = _source_fields(facts) | {"has_data": not facts.is_unused or bool(facts.damage)}
            self._print(_source_line(facts))
        self.add_description(description)
        self._print("With `-w json`, the output can stand in for this member as a source on another machine.")
        self._end()

    def end_planned(self, plan: Plan, *, is_done: bool = False) -> None:
        self._fields = plan._asdict()
        empty = [name for name in plan.set_aside if name not in plan.go_back]
        verb = "is now" if is_done else "would be"
        self._print(
            f"Cluster {plan.cluster} {verb} in place in {', '.join(plan.go_back)}.",
            *(f"{name} has no data of it, and has to join." for name in empty),
        )
        if plan.rivals:
            self.warnings.append(
                f"these members have the same cluster id, but different histories: {'; '.join(plan.rivals)}. "
                "They refuse each other, and only a majority serves. To keep another, recover from it"
            )
        if not plan.has_quorum:
            self.warnings.append("these are too few members for a quorum, so the cluster will not serve")
        self._print(*self._warning_lines())
        if is_done and plan.has_quorum:
            self._print(_AFTER_GOING_BACK)
        elif is_done:
            command = f"{self._script} --recover" if self._script else "etcdpyutl recover with these sources"
            self._print(f"To serve this data, recover it: {command}")
        self._end()

    def end_dry_run(self) -> None:
        self._print(*self._warning_lines(), "This was a dry run, so nothing was built.")
        self._end()

    def end_undecided(self, decision: Decision, choices: Mapping[str, Choice]) -> None:
        self._note(decision)
        self._fields |= {
            "commands": {name: choice.command for name, choice in choices.items()},
            "gives_up": {name: choice.losses for name, choice in choices.items()},
            "recommended": decision.recommended,
        }
        self._print(
            "",
            f"Undecided ({decision.code}): {decision.reason}.",
            "You have to choose. Each command builds from one source:",
        )
        for command, losses in choices.values():
            lines = [f"      gives up {loss}" for loss in losses or ["no write that another source shows"]]
            self._print(f"  {command}", *lines)
        if decision.recommended:
            self._print(f"Recommended: --choose={decision.recommended}")
        if decision.code in _ADVICE:
            self._print(_ADVICE[decision.code])
        self._advise("To compare them first, build each into a spare --data-dir, without --in-place.")
        self._end()

    def end_built(
        self,
        member: NewMember,
        details: IO[str],
        output: IO[str],
        kept: Sequence[Path] = (),
        ways_back: Sequence[WayBack] = (),
    ) -> None:
        """Write the result. `details` describes the data, and can be long.

        Args:
            kept: where the replaced data is.
            ways_back: the likeliest one first.
        """
        local = member.cluster.local
        steps = _next_steps(member)
        way_back = _steps_back(member, ways_back) if ways_back else []
        if self.is_json:
            self._fields |= {
                "data_dir": member.data_dir,
                "name": local.name,
                "peer_urls": local.peer_urls,
                "cluster_id": f"{member.cluster.id:x}",
                "new_revision": member.revision,
                "is_auth_enabled": member.has_auth,
                "fenced_members": _hexadecimal(member.fenced or ()),
                "previous_data": list(map(str, kept)),
                "next_steps": steps,
                "steps_back": way_back,
            }
            output.write(self._json().removesuffix("}") + ',"report":')
            while piece := details.read(1 << 16):
                output.write(piece.rstrip("\n"))
            output.write("}\n")
            return
        shutil.copyfileobj(details, output)
        lines = [
            "",
            f"Built {member.data_dir}: member {local.name} of a new cluster, at revision {member.revision}.",
            f"Its peer URL is {','.join(local.peer_urls)}. To change it, start the member and run "
            f"`etcdpyctl member update {local.id:x} --peer-urls=URL` before others join.",
            *_kept_lines(kept),
            *self._warning_lines(),
        ]
        if not member.has_auth:
            lines.append("Warning: authentication is off, so every client that can connect has full access.")
        for title, texts in (("Next steps:", steps), ("To go back to the old cluster:", way_back)):
            if texts and not self._has_script:
                lines += ["", title, *(f"{number}. {text}" for number, text in enumerate(texts, 1))]
        for way in ways_back if self._script else ():
            if way.facts.cluster_id:
                lines.append(
                    f"To go back to {describe(way.facts)}: {self._script} --go-back={way.facts.cluster_id:x}"
                )
        output.writelines(f"{printable(line)}\n" for line in lines)

    def end_gone_back(self, layout: Layout, moved: Moved) -> None:
        assert moved.facts is not None, "going back always restores data"
        self._fields = _moved_fields(layout, moved)
        if moved.listening:
            self.warnings.append(
                f"a member is running at {moved.listening}. If it belongs to the other cluster, stop it "
                "before you start this one, or two clusters may serve"
            )
        self._print(
            *self._warning_lines(),
            f"{layout.data_dir} has {describe(moved.facts)} in place, without a fence.",
            *_kept_lines(moved.kept),
        )
        self._advise("Run this for each other member too, before you start any.", _AFTER_GOING_BACK)
        self._end()

    def end_set_aside(self, layout: Layout, moved: Moved) -> None:
        self._fields = _moved_fields(layout, moved) | {"keys": moved.keys}
        if moved.facts is None:
            self._print(f"{layout.data_dir} has no data to set aside. It now cannot bootstrap a cluster.")
            self._advise("If the member's volume is not mounted, mount it, and repeat this command.")
        else:
            self._print(
                f"Set aside {describe(moved.facts)}, with {_describe_keys(moved.keys, moved.facts)}.",
                "If it has writes that the running cluster lacks, they are no longer served.",
                *_kept_lines(moved.kept),
            )
            self._advise(f"To undo this, run: {in_place_command(layout)} --go-back={moved.kept[0].name}")
        self._advise("Start this member with --join and the client URLs of the running members.")
        self._end()

    def _note(self, decision: Decision) -> None:
        self._fields |= {
            "chosen": decision.chosen,
            "base": decision.base,
            "code": decision.code,
            "reason": decision.reason,
        }

    def _warning_lines(self) -> list[str]:
        return [f"Warning: {warning}." for warning in self.warnings]

    def _advise(self, *lines: str) -> None:
        if not self._has_script:
            self._print(*lines)

    def _print(self, *lines: str) -> None:
        if not self.is_json:
            sys.stdout.writelines(f"{printable(line)}\n" for line in lines)
            sys.stdout.flush()

    def _json(self) -> str:
        return json.dumps(self._fields | {"warnings": self.warnings}, separators=(",", ":"))

    def _end(self) -> None:
        if self.is_json:
            sys.stdout.write(f"{self._json()}\n")


def _next_steps(member: NewMember) -> list[str]:
    local = member.cluster.local
    flags = [f"--name={local.name}", f"--initial-advertise-peer-urls={','.join(local.peer_urls)}"]
    flags += [f"--data-dir={member.data_dir}"]
    if member.wal_dir:
        flags.append(f"--wal-dir={member.wal_dir}")
    start = f"Start this member with its usual settings, which must have {SHELL.command(flags)}."
    set_aside = (
        "Before another member starts, run `etcdpyutl recover --data-dir=DIR --set-aside` with its "
        "--data-dir and any --wal-dir. Add --new-disk if that directory does not exist."
    )
    join = (
        "Start the other members with their usual settings. If those have no --join, add "
        f"--join={member.client_url or 'CLIENT-URL'}."
    )
    if member.has_auth:
        join += " They need root's password in ETCD_ROOT_PASSWORD, its _FILE, or a --join-password-file."
    if not member.client_url:
        join += " CLIENT-URL is this member's --advertise-client-urls."
    if member.fenced is None:
        steps = [
            "In a drill, do only the next step. Otherwise keep all old members stopped. This member "
            f"does not fence them. {set_aside}",
            f"{start} In a drill, give it URLs of its own and no --backup-url.",
        ]
    else:
        steps = [
            "Keep the other members stopped, and recover no other one. Only read replicas may keep running, "
            f"and then join by themselves. {set_aside}",
            f"{start} Remove --force-new-cluster if it is set. If it has moved, use its new URLs here and "
            "in --join, and store its new peer URL with `etcdpyctl member update`.",
        ]
    return [
        *steps,
        f"{join} With --learner-serves-clients, they vote only after `etcdpyctl switchover NAME...`.",
        "Clients can keep running, unless they have dropped this member's URL, as Go's AutoSyncInterval does "
        "for a replica. Their watches end as compacted, so they read all keys again. "
        "Leases and locks stay valid if the chosen source has them. "
        "If it may lack some, first restart the clients that hold locks.",
    ]


def _steps_back(member: NewMember, ways_back: Sequence[WayBack]) -> list[str]:
    command = in_place_command(resolve_layout(member.data_dir, member.wal_dir))
    likeliest, *others = ways_back
    steps = [
        "Stop all members.",
        f"This restores {describe(likeliest.facts)}. For each member, with its own directories, "
        f"run: {command} --go-back={likeliest.target}",
        _AFTER_GOING_BACK,
    ]
    if likeliest.facts.cluster_id and likeliest.target != (cluster := f"{likeliest.facts.cluster_id:x}"):
        steps.insert(2, f"That copy exists only here. For the other members, write --go-back={cluster}.")
    if others:
        flags = (f"--go-back={way.target} for {describe(way.facts)}" for way in others)
        steps.append(f"This member has other data too. To restore that instead, write {', or '.join(flags)}.")
    return steps


def _moved_fields(layout: Layout, moved: Moved) -> dict[str, object]:
    facts = moved.facts
    return {
        "data_dir": str(layout.data_dir),
        "previous_data": list(map(str, moved.kept)),
        "cluster_id": f"{facts.cluster_id:x}" if facts is not None and facts.cluster_id else None,
        "revision": None if facts is None or facts.revision is None else facts.revision_max,
    }


def _describe_keys(keys: int | None, facts: Facts) -> str:
    if keys is None:
        return "an unknown number of keys"
    return f"{keys} key{'s' * (keys != 1)}{' at its last flush' * bool(facts.pending_writes)}"


def _kept_lines(kept: Sequence[Path]) -> list[str]:
    return [f"The replaced data is in {' and '.join(map(str, kept))}."] if kept else []


def _hexadecimal(ids: Iterable[int]) -> list[str]:
    return sorted(f"{member_id:x}" for member_id in ids)


def _condition(source: Facts) -> str:
    if source.damage:
        return "damaged"
    return "intact" if source.is_verified else "readable"


def _last_digest(source: Facts) -> str:
    last = source.entries.get(source.last_index)
    return "" if last is None else last.content[:8]


def _source_line(source: Facts) -> str:
    """Return a line that does not depend on the other sources, so that machines can be compared."""
    parts = [f"{_condition(source)} {source.kind}" + " (described)" * source.is_described]
    if source.kind is not SourceKind.SNAPSHOT:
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
        "summary": _source_line(source).removeprefix(f"{source.name}: "),
        "condition": _condition(source),
        "damage": source.damage or None,
        "revision": source.revision,
        "revision_max": None if source.revision is None else source.revision_max,
    }
    if source.kind is not SourceKind.SNAPSHOT:
        fields |= {
            "cluster_id": f"{source.cluster_id:x}" if source.cluster_id else None,
            "history_id": f"{source.history_id:x}" if source.history_id else None,
            "timeline": source.timeline or None,
            "term": source.last_term,
            "index": source.last_index,
            "entry": _last_digest(source) or None,
            "committed": source.committed,
            "has_disagreement": source.has_disagreement,
            "members": _hexadecimal(source.members),
            "has_data": source.has_data,
            "has_login": source.has_login,
        }
    return fields
