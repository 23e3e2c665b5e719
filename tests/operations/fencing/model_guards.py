"""The part of the model that applies the rule as the guards do, and checks each result against the truth."""

from dataclasses import replace

from etcdpy.operations.fencing import codec, rule
from etcdpy.operations.fencing.records import ArchivedCluster, MemberReport
from etcdpy.operations.fencing.rule import Verdict
from tests.operations.fencing.model_data import NO_EXEMPTIONS, Violation


class Guards:
    """The fencing of all members of a `World`."""

    @property
    def abstaining(self):
        return {host for host in self.running if self.data[host].fenced_by}

    def _stop_empty_founders(self):
        for host in self.running:
            data = self.data[host]
            if not (data.log or data.origin) and any(
                self.data[other].origin for other in self._dialled(host)
            ):
                self._refuse(host, ("beside a restore",))

    def _report(self, host):
        data = self.data[host]
        return MemberReport(
            data.history,
            data.member_id,
            revision=data.revision,
            has_leader=host in self.leaders,
            record=data.record,
            outlived=data.exemptions.outlived,
            is_learner=host in data.learners,
            last_index=data.last_index,
        )

    def _full_report(self, host):
        return replace(self._report(host), tail=self.data[host].tail(self.settings.described))

    def _received(self, host):
        return codec.load_report(codec.dump_report(self._report(host)))

    def _timelines(self):
        """Return the clusters in the archive, and the truth about whether each is a copy."""
        return [
            (ArchivedCluster(str(name), end.history, frozenset(end.record.named)), end.is_copy)
            for name, end in self.archive.items()
            if end.record
        ] + list(self.strays)

    def _check_premise(self, host):
        data = self.data[host]
        others = self._dialled(host, map(int, data.record.peer_urls))
        verdicts = {
            other: rule.check_premise(data.cluster, data.record, self._full_report(other)) for other in others
        }
        named = [other for other, verdict in verdicts.items() if verdict is not Verdict.GO_ON]
        for other in set(others) - set(named):
            old = self.data[other]
            is_idle = other in old.learners and other not in self.leaders and old.writes <= data.writes
            if old.history in data.record.histories and all(old.history) and not is_idle:
                raise Violation("overlooked", f"host {host} starts beside the old member on host {other}")
        if unrelated := [other for other in named if not self._is_ours(other)]:
            raise Violation("unrelated", f"host {host} does not start because of {unrelated}")
        copies = [other for other in named if self.data[other].is_copy]
        if copies := [other for other in copies if self.data[other].cluster not in data.replaced]:
            raise Violation("copy", f"host {host} does not start because of the copies {copies}")
        revisions = {str(timeline): end.revision for timeline, end in self.archive.items()}
        if Verdict.FENCE in verdicts.values() or rule.find_grown_timeline(data.record, revisions):
            return ("gave way",)
        return ("refused", *named) if named else ()

    def _ask(self, hosts):
        """Let members ask the recovered members that they know. One that starts or is fenced asks all."""
        contacts = set()
        running = [self.data[host] for host in self.running]
        has_news = any(data.record or data.exemptions != NO_EXEMPTIONS for data in running)
        timelines = [] if self.is_archive_down else [pair for pair in self._timelines() if pair[0].replaced]
        for host in sorted(hosts & self.running) if has_news or timelines else ():
            data = self.data[host]
            others = {other: self.data[other] for other in self._asked(host)}
            if host in self.starting or data.fenced_by:
                peers = [self._received(other) for other in others if others[other].exemptions.outlived]
                self._outlive(host, rule.outlived_by_peers(data.history, peers))
            for other in others:
                if others[other].record and others[other].cluster != data.cluster:
                    report = self._received(other)
                    self._judge(host, other, report)
                    if rule.are_rivals(self._report(host), report):
                        contacts |= {(host, other), (other, host)}
            for other in self._replaced_members(host):
                if rule.are_rivals(self._report(host), self._report(other)):
                    contacts |= {(host, other), (other, host)}
                if other in self.leaders and rule.may_succeed(self.data[other].history, self._report(host)):
                    self._outlive(other, {data.cluster})
                if other in self.leaders and self._replaces(host, other):
                    self._witness(other, {data.cluster})
            if not self.is_archive_down:
                self._judge_archive(host, timelines)
            if host in self.leaders:
                self._witness(host, {others[other].cluster for other in self._successors(host)})
        self.contacts = frozenset(contacts)

    def _asked(self, host):
        """Return the hosts that a member dials, and those that it can learn of at its `--join` URLs."""
        data = self.data[host]
        listed = set(data.members)
        if self.sites[1] and (
            host not in self.served or (host in data.learners and host not in self.leaders)
        ):
            for other in self._dialled(host, self.served - listed):
                if self.data[other].cluster != data.cluster:
                    listed.update(self.data[other].members)
        return self._dialled(host, sorted(listed))

    def _replaced_members(self, host):
        """Return the running hosts that a serving member asks because its recovery has replaced them."""
        data = self.data[host]
        if host not in self.leaders or data.record is None:
            return []
        return self._dialled(host, set(map(int, data.record.peer_urls)) - data.members.keys())

    def _judge(self, host, other, report):
        data = self.data[host]
        if data.exemptions.is_overruling and host in self.starting and rule.may_succeed(data.history, report):
            self._overrule(host, {report.cluster_id}, is_overruling=True)
            data = self.data[host]
        own = self._report(host)
        verdict = rule.check_old_member(own, data.exemptions, report, has_had_leader=host in self.served)
        if verdict is Verdict.FENCE and report.cluster_id not in data.fenced_by:
            self._check_fence(host, other)
            self._change(host, fenced_by=data.fenced_by | {report.cluster_id})
        elif host in self.leaders and rule.may_succeed(data.history, report):
            self._outlive(host, {report.cluster_id})

    def _judge_archive(self, host, timelines):
        successors = rule.find_successors(self.data[host].history, (cluster for cluster, _ in timelines))
        if self.data[host].exemptions.is_overruling:
            self._overrule(host, {cluster.history.cluster_id for cluster in successors}, is_overruling=False)
        for successor in successors:
            data = self.data[host]
            cluster = successor.history.cluster_id
            if self.sites[1] and not rule.is_spared(
                data.exemptions, cluster, has_had_leader=host in self.served
            ):
                self._check_archive_fence(host, successor, is_copy=dict(timelines)[successor])
                self._change(host, fenced_by=data.fenced_by | {cluster})
            elif host in self.leaders:
                self._outlive(host, {cluster})
        if host in self.leaders:
            self._witness(host, self._archived_successors(host))

    def _overrule(self, host, clusters, *, is_overruling):
        data = self.data[host]
        exemptions = data.exemptions.with_overruled(clusters, is_overruling=is_overruling)
        self._change(host, exemptions=exemptions, preferred_to=data.preferred_to | clusters)

    def _choose_successor(self, host):
        """Return the cluster that a member would follow, or None. Raises Violation."""
        data = self.data[host]
        if not any(
            self.data[other].record and self.data[other].cluster != data.cluster for other in self.running
        ):
            return None
        rivals = [other for other in self._asked(host) if self.data[other].cluster != data.cluster]
        cluster = rule.choose_successor(self._full_report(host), data.exemptions, map(self._report, rivals))
        if cluster is None:
            return None
        other = max(
            (other for other in rivals if self.data[other].cluster == cluster), key=self.leaders.__contains__
        )
        successor = self.data[other]
        if host in self.leaders or host in data.voters:
            raise Violation(
                "deserted", f"host {host} leaves a cluster that serves, or that may need its vote"
            )
        if lacking := data.writes - successor.writes:
            raise Violation("lost", f"host {host} follows host {other}, which lacks {sorted(lacking)}")
        if other not in self.leaders or successor.is_copy or data.history not in successor.record.histories:
            raise Violation("misled", f"host {host} follows host {other}, which is no serving successor")
        if cluster in data.preferred_to:
            raise Violation("overruled", f"host {host} follows host {other} after --go-back")
        return cluster

    def _check_archive_fence(self, host, successor, *, is_copy):
        data = self.data[host]
        if host in self.served:
            raise Violation("stopped", f"host {host} has had a leader, and the archive fences it")
        if is_copy:
            raise Violation("copy", f"a drill's timeline fences host {host}")
        if not self.sites[1] or data.history not in successor.replaced:
            raise Violation("unrelated", f"the archive fences host {host}, which it does not concern")
        if successor.history.cluster_id in data.rejected_timelines:
            raise Violation("overruled", f"the archive fences host {host} after --go-back")

    def _check_fence(self, host, other):
        data = self.data[host]
        successor = self.data[other]
        if host in self.served:
            raise Violation("stopped", f"host {host} has had a leader, and is fenced")
        if successor.is_copy:
            raise Violation("copy", f"the copy on host {other} fences host {host}")
        if successor.cluster in data.preferred_to:
            raise Violation("overruled", f"host {other} fences host {host} after --go-back")
        if other not in self._successors(host):
            raise Violation(
                "unrelated", f"host {other} fences host {host}, whose cluster it has not replaced"
            )
        lacking = data.writes - successor.writes - self.reported
        if successor.record.names(data.history) and len(lacking) > rule.count_unread(
            data.tail(self.settings.described), successor.record.logs
        ):
            raise Violation(
                "silent", f"fenced host {host} does not count all of the writes {sorted(lacking)}"
            )

    def _outlive(self, host, clusters):
        data = self.data[host]
        if data.fenced_by or not clusters <= data.exemptions.outlived:
            exemptions = data.exemptions._replace(outlived=data.exemptions.outlived | clusters)
            fenced_by = frozenset() if exemptions.cover(data.fenced_by) else data.fenced_by
            self._change(host, exemptions=exemptions, fenced_by=fenced_by)

    def _refuse(self, host, error):
        if host in self.served:
            raise Violation("stopped", f"host {host} has had a leader, and is stopped: {error}")
        if error == ("gave way",):
            self._change(host, gave_way=True)
        self.errors[host] = error
        self._exit([host])

    # The truth.

    def _successors(self, host):
        """Return the hosts that a member asks, and whose cluster has begun to replace its own."""
        return [other for other in self._asked(host) if self._replaces(other, host)]

    def _replaces(self, host, other):
        new = self.data[host]
        old = self.data[other]
        if not (new.record and new.log and all(old.history)) or new.is_copy:
            return False
        # This is the documented price of a snapshot: it cannot tell its cluster from one that looks alike.
        is_alike = old.member_id in self.snapshot.members.values() and len(old.log) >= len(self.snapshot.log)
        is_past = is_alike and any(old.revision < revision for revision in new.snapshot_revisions)
        return is_past or old.history in new.record.histories

    def _archived_successors(self, host):
        history = self.data[host].history
        timelines = () if self.is_archive_down else self._timelines()
        return {
            new.history.cluster_id for new, is_copy in timelines if history in new.replaced and not is_copy
        }

    def _witness(self, host, clusters):
        data = self.data[host]
        if not clusters <= data.served_beside:
            self.splits |= {(data.history, cluster) for cluster in clusters}
            self._change(host, served_beside=data.served_beside | clusters)

    def _is_returning(self, host):
        """Return whether a starting member reaches a serving successor, and its own side is not in use."""
        data = self.data[host]
        serving = {self.data[other].cluster for other in self._successors(host) if other in self.leaders}
        if self.sites[1] and not data.exemptions.is_overruling:
            serving |= self._archived_successors(host)
        unopposed = {cluster for cluster in serving if (data.history, cluster) not in self.splits}
        return host not in self.served and bool(unopposed - data.preferred_to)

    def _check_nobody_is_kept_down(self):
        abstaining = self.abstaining
        for host in filter(self._can_win, self.running if abstaining else ()):
            side = {other: self.data[other] for other in self._followers(host)}
            served_beside = frozenset().union(*(data.served_beside for data in side.values()))
            rightly = {
                other for other, data in side.items() if data.fenced_by - served_beside - data.preferred_to
            }
            if self._can_win(host, without=rightly):
                raise Violation(
                    "kept down", f"hosts {sorted(side)} elect nobody, although their side is in use"
                )
