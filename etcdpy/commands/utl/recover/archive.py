"""The archive of a continuous backup as the source of a recovery."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING

from etcdpy.commands.commandline.progress import Progress
from etcdpy.commands.utl.backup.flags import open_catalog, read_moment, read_timeline_id
from etcdpy.commands.utl.backup.outcome import REVISION_MARGIN, describe_replay
from etcdpy.commands.utl.backup.restore import write_replay
from etcdpy.commands.utl.recover.facts import Facts, Fingerprint, Kind
from etcdpy.commands.utl.recover.source import Source, Target
from etcdpy.foundation.escaping import printable
from etcdpy.operations.backup.errors import DamagedError, NotRestorableError, WrongKeyError
from etcdpy.operations.backup.moments import Moment
from etcdpy.operations.backup.replay import replayed

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from etcdpy.commands.commandline.parser import Options


class ArchiveSource(Source):
    """One timeline of an archive. All its entries are committed."""

    def __init__(self, name: str, options: Options) -> None:
        self._moment = read_moment(options)
        self._catalog = open_catalog(name, options)
        self._timeline = timeline = self._catalog.choose_timeline(read_timeline_id(options))
        if options.number("bump-revision") < REVISION_MARGIN // 2:
            for one in self._catalog.timelines:
                one.log.scan()  # an overlapping segment may end later; the default margin covers that
        damage = ""
        try:
            base = timeline.choose().base
            if base.recipients and self._moment == Moment():
                timeline.archive.identities.check(base.name, base.recipients)
        except NotRestorableError as error:
            damage = str(next(iter(timeline.problems.values()), error)).partition("\n")[0]
        end = timeline.newest()
        self.facts = Facts(
            name,
            Kind.ARCHIVE,
            revision=None if end is None else end.revision,
            cluster_id=timeline.timeline.cluster_id,
            timeline=timeline.id,
            entries=self._named_entries(),
            committed=0 if end is None else end.index,
            damage=damage,
            is_end_unknown=end is None or any(first > end.index for first in timeline.segments[-1:]),
        )

    def highest_revision(self) -> int:
        return self._catalog.highest_revision()

    def read_entries(self, windows: Sequence[range]) -> Mapping[int, Fingerprint]:
        log, found = self._timeline.log, {}
        for window in windows:
            index = window.start
            while index < window.stop:
                segment = log.scan().covering(index) or log.scan().following(index)
                if segment is None:
                    break
                first = max(index, segment.first_index)
                last = min(max(log.scan().reach(segment.end).index, first), window.stop - 1)
                # The restore reports these, if it needs that file. An old file may have an earlier key.
                with suppress(DamagedError, WrongKeyError):
                    for _, entries in log.entries(first - 1, last):
                        found.update({entry.index: Fingerprint.of(entry) for entry in entries})
                        index = entries[-1].index + 1
                index = max(index, segment.end.index + 1)
        return found

    def build(self, target: Target) -> int:
        parent = target.staging.data_dir
        with replayed(self._timeline, self._moment, parent=parent, progress=Progress) as replay:
            revision = target.new_revision(replay.revision)
            outcome = describe_replay(self._catalog, replay, [])
            write_replay(replay, target.staging, target.cluster, revision)
        if target.is_json:
            json.dump(outcome.fields, target.report, separators=(",", ":"))
        else:
            lines = [f"Restored {outcome.moment}.", *outcome.remarks]
            target.report.writelines(f"{printable(line)}\n" for line in lines)
        return revision

    def _named_entries(self) -> dict[int, Fingerprint]:
        """Return the entries that the metadata describes. No segment may contain them."""
        timeline, start = self._timeline, self._timeline.timeline
        points = [(start.start_index, start.start_term, start.anchor)]
        points += [(base.index, base.term, base.anchor) for base in timeline.bases]
        if (header := timeline.log.last_header()) is not None:
            points.append((header.last_index, header.last_term, header.anchor))
        terms = {index: Fingerprint(term) for index, term, _ in points if index and term}
        return terms | {one.index: Fingerprint(one.term, anchor=one.digest) for _, _, one in points if one}
