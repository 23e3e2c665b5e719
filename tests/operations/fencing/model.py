"""A small model of hosts, their data and their network, which calls the real rule and the real codec.

Raft is reduced to its outcome: a connected majority of the voters elects its newest log, and copies it. As in
etcd, a bootstrap and a restore derive all ids from the hosts. The model also keeps the truth about each write
and about which clusters have met, and checks each fence and each election against it.
"""

from copy import copy
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import combinations
from typing import NamedTuple

from etcdpy.operations.fencing import codec, rule
from etcdpy.operations.fencing.records import (
    UNKNOWN_HISTORY,
    Exemptions,
    History,
    LogTail,
    MemberReport,
    Record,
)
from etcdpy.operations.fencing.rule import Verdict

ORIGINAL = 1  # recovered clusters have higher ids, and unrelated ones have negative ids
BUMP = 1000
NO_EXEMPTIONS = Exemptions()


class Violation(Exception):
    """A broken promise. The first argument is its kind."""


class Entry(NamedTuple):
    """An acknowledged write, or the request with which a member publishes after an election."""

    id: int
    term: int
    is_write: bool


class Settings(NamedTuple):
    """What varies between runs.

    Attributes:
        archive_lag: how many entries the archive lacks; None if the members have no archive.
        elects_first: whether running members elect a leader before they notice other clusters, as they may
            after a partition. A member that starts always asks first.
        restarts: whether a service manager starts a member again until the operator stops it.
        described: how many entries at the end of a log have known contents.
    """

    archive_lag: int | None = None
    elects_first: bool = False
    restarts: bool = False
    described: int = 100


@dataclass(frozen=True)
class Data:
    """The data of one member.

    Attributes:
        members: the member id on each host.
        base: the writes that a restore or a recovery has taken from its source.
        origin: tells restores apart; 0 after a bootstrap.
        replaced: the truth about which cluster ids a recovery has replaced.
        is_copy: the truth about whether that recovery had `--skip-peer-check`.
        learners: the hosts of the members that do not vote.
        gave_way: whether this recovered member is fenced.
        fenced_by: the clusters that have fenced this old member.
        served_beside: the truth about the successors beside which this member knows its cluster to serve.
        preferred_to: the truth about the clusters whose fence the operator has removed.
    """

    cluster: int
    member_id: int
    members: dict
    base: frozenset = frozenset()
    first_revision: int = 1
    origin: int = 0
    log: tuple = ()
    record: Record | None = None
    replaced: frozenset = frozenset()
    is_copy: bool = False
    learners: frozenset = frozenset()
    gave_way: bool = False
    fenced_by: frozenset = frozenset()
    exemptions: Exemptions = NO_EXEMPTIONS
    served_beside: frozenset = frozenset()
    preferred_to: frozenset = frozenset()

    @property
    def is_fenced(self):
        return self.gave_way or bool(self.fenced_by)

    @cached_property
    def voters(self):
        return self.members.keys() - self.learners

    @cached_property
    def history(self):
        return History(self.cluster, self.log[0].id if self.log else 0)

    @property
    def own_writes(self):
        return {entry.id for entry in self.log if entry.is_write}

    @property
    def writes(self):
        return self.base | self.own_writes

    @property
    def revision(self):
        return self.first_revision + len(self.own_writes)

    def tail(self, described):
        """The first entry is that of the bootstrap, or the snapshot of a restore."""
        entries = dict(enumerate(self.log, 2))
        first_index = max(2 if self.origin else 1, len(self.log) + 2 - described)
        writes = {
            index: entry.id for index, entry in entries.items() if entry.is_write and index >= first_index
        }
        terms = {1: 1} | {entry.term: index for index, entry in entries.items()}
        members = frozenset(self.members.values())
        return LogTail(self.history, first_index, writes, len(self.log) + 1, terms, members)

    def accepts(self, other):
        """Return whether Raft messages pass between two members."""
        if self.log and other.log:
            return self.history == other.history
        return (self.cluster, self.origin) == (other.cluster, other.origin)


class World:
    """A healthy cluster with one write and a snapshot. The methods up to `finish` are the steps.

    Attributes:
        sites: the hosts of the first voters, and those of the read replicas.
        starting: the hosts that have started in this step.
        splits: the pairs of a history and a successor beside which it has served.
        enabled: the hosts that the operator has started and not stopped.
        served: the running hosts that have had a leader since their start.
        errors: why the last start of each host has failed, and the hosts that its error names.
        reported: the writes that `recover` has reported as left out.
        contacts: the pairs of hosts of which the first reports the second.
    """

    def __init__(self, size, settings, replicas=0):
        self.hosts = range(size + replicas)
        self.sites = (self.hosts[:size], self.hosts[size:])
        self.settings = settings
        self.last_id = 100
        self.data = dict.fromkeys(self.hosts)
        self.copies = dict.fromkeys(self.hosts, ())
        self.marked = frozenset()
        self.running = frozenset()
        self.enabled = frozenset()
        self.served = frozenset()
        self.starting = frozenset()
        self.splits = frozenset()
        self.isolated = frozenset()
        self.reported = frozenset()
        self.contacts = frozenset()
        self.leaders = {}
        self.errors = {}
        self.archive = {}
        self.start(*self.sites[0])
        self._settle()
        for host in self.sites[1]:
            self.join(host, self.leaders[0])
            self._settle()
        self.write(0)
        self.snapshot = replace(self.data[0])

    def after(self, step):
        """Return the world after a step, which is the name of a method and its arguments."""
        world = copy(self)
        for name in ("data", "copies", "archive", "errors", "leaders"):
            setattr(world, name, dict(getattr(self, name)))
        getattr(world, step[0])(*step[1:])
        world._settle()
        if self.settings.restarts and (failed := world.enabled - world.running):
            world.start(*failed)
            world._settle()
        return world

    def possible_steps(self):
        stopped = [host for host in self.hosts if host not in self.running]
        groups = [hosts for size in (1, 2, 3) for hosts in combinations(stopped, size)]
        writers = sorted(set(self.leaders.values()))
        steps = [("write", host) for host in writers]
        steps += [(kind, host) for host in self.running for kind in ("stop", "reboot")]
        steps += [(kind, *self.running) for kind in ("stop", "reboot")] * (len(self.running) > 1)
        steps += [("start", *hosts) for hosts in groups]
        steps += [("restore", *hosts) for hosts in groups if hosts[-1] in self.sites[0]]
        steps += [("promote", host) for host in self.leaders if self._can_promote(host)]
        for site, hosts in enumerate(self.sites if self.sites[1] else ()):
            steps += [("power_cut", site)] * (not self.running.isdisjoint(hosts))
            steps += [("power_on", site)] * (not self.running.issuperset(hosts))
        steps += [(kind, *hosts) for hosts in groups if len(hosts) < 3 for kind in ("lose_disk", "reuse")]
        if self.isolated:
            steps.append(("heal",))
        else:
            sizes = range(1, len(self.hosts) // 2 + 1)
            steps += [("partition", *hosts) for size in sizes for hosts in combinations(self.hosts, size)]
            steps += [("cut_link",)] * bool(self.sites[1])
        for host in stopped:
            steps += [("recover", host, source) for source in self._sources(host)]
            steps += [("go_back", host, cluster) for cluster in self._ways_back(host)]
            if self._is_ours(host):
                steps += [("set_aside", host), ("make_copy", host)]
                data = self.data[host]
                steps += [("force", host)] * (bool(data.log) and host in data.voters and not data.is_fenced)
            elif not self.data[host]:
                steps += [("join", host, leader) for leader in writers if self._can_join(host, leader)]
        return steps

    # The steps.

    def write(self, host):
        self._commit(self.leaders[host], is_write=True)

    def stop(self, *hosts):
        self.enabled -= set(hosts)
        self._exit(hosts)

    def reboot(self, *hosts):
        self._exit(hosts)
        self.start(*hosts)

    def power_cut(self, site):
        self.stop(*self.sites[site])

    def power_on(self, site):
        self.start(*(host for host in self.sites[site] if host not in self.running))

    def start(self, *hosts):
        """Start members together. One without data bootstraps, and a recovered one checks its premise."""
        self.enabled |= set(hosts)
        for host in hosts:
            self.errors.pop(host, None)
            if not self.data[host]:
                self._bootstrap(host)
            elif self.data[host].gave_way:
                self.errors[host] = ("gave way",)
        started = [host for host in hosts if host not in self.errors]
        self.running |= set(started)
        self.starting |= set(started)
        unproven = [host for host in started if self.data[host].record and not self.data[host].log]
        for host, error in [(host, self._check_premise(host)) for host in unproven]:
            if error:
                self._refuse(host, error)

    def partition(self, *hosts):
        self.isolated = frozenset(hosts)

    def cut_link(self):
        self.partition(*self.sites[1])

    def heal(self):
        self.isolated = frozenset()

    def lose_disk(self, *hosts):
        self.marked -= set(hosts)
        for host in hosts:
            self.data[host] = None
            self.copies[host] = ()

    def reuse(self, *hosts):
        """Give hosts to an unrelated cluster. A cluster of two also lists the next host by mistake."""
        self.lose_disk(*hosts)
        listed = {*hosts, *([(hosts[-1] + 1) % len(self.hosts)] if len(hosts) > 1 else [])}
        cluster = -sum(1 << host for host in listed)
        for host in hosts:
            self.data[host] = Data(cluster, host + 1, {other: other + 1 for other in listed})
        self.start(*hosts)

    def restore(self, *hosts):
        """`snapshot restore` with the first flags."""
        self.lose_disk(*hosts)
        for host in hosts:
            restored = {"base": self.snapshot.writes, "first_revision": self.snapshot.revision + BUMP}
            self.data[host] = replace(self._founder(host), origin=1, **restored)

    def force(self, host):
        self._change(host, members={host: self.data[host].member_id}, learners=frozenset())
        self.start(host)

    def make_copy(self, host):
        """`--skip-peer-check`, with which a member's own data can be recovered beside its running cluster."""
        self.recover(host, host, is_copy=True)

    def recover(self, host, source, *, is_copy=False):
        """Report what the result lacks of the source and of the exchanged data, and record those as read."""
        self.enabled -= {host}
        chosen, read = self._read_source(source)
        own = self._exchanged(host, read)
        compared = [read, *self._own_data(host)[:1]]
        self.reported = self.reported.union(*(data.writes - chosen.writes for data in compared))
        named = [data for data in (read, *own) if data is not self.snapshot]
        earlier = [data.record if is_copy else data.record.in_force for data in named if data.record]
        histories = {data.history for data in named}.union(*(record.histories for record in earlier))
        member_ids = {member_id for data in named for member_id in data.members.values()}
        if source == "snapshot" and member_ids.isdisjoint(read.members.values()):
            histories.add(UNKNOWN_HISTORY)
        logs = [data.tail(self.settings.described) for data in named]
        logs += [log for data in named if data.record for log in data.record.logs]
        urls = {str(member) for data in (read, *own) for member in data.members}
        record = Record(
            revision=chosen.revision,
            histories=frozenset(histories),
            logs=tuple(logs),
            peer_urls=() if is_copy else tuple(sorted(urls.union(*(record.peer_urls for record in earlier)))),
            archived=self._archived(named) if source in ("archive", "point in time") else {},
            member_ids=frozenset(member_ids).union(
                read.members.values(), *(old.member_ids for old in earlier)
            ),
            only_reports=is_copy,
        )
        inherited = [data.replaced for data in (read, *own) if is_copy or not data.is_copy]
        replaced = frozenset(data.cluster for data in (read, *own)).union(*inherited)
        revision = max(data.revision for data in (read, *self._own_data(host))) + BUMP
        self._keep(host)
        self.marked -= {host}
        new_id = self._new_id()
        self.data[host] = Data(
            new_id, new_id, {host: new_id}, chosen.writes, revision, new_id, (), record, replaced, is_copy
        )

    def set_aside(self, host):
        self.enabled -= {host}
        self._keep(host)
        self.marked |= {host}

    def join(self, host, leader):
        new_id = self._new_id()
        members = {**self.data[leader].members, host: new_id}
        learners = self.data[leader].learners.union({host}.intersection(self.sites[1]))
        for follower in self._followers(leader):
            self._change(follower, members=members, learners=learners)
        own = {"member_id": new_id, "exemptions": NO_EXEMPTIONS, "preferred_to": frozenset()}
        self.data[host] = replace(self.data[leader], **own)
        self.starting |= {host}
        self.marked -= {host}
        self.errors.pop(host, None)
        self.running |= {host}
        self.enabled |= {host}

    def promote(self, host):
        leader = self.leaders[host]
        learners = self.data[leader].learners - {host}
        for follower in self._followers(leader):
            self._change(follower, learners=learners)

    def go_back(self, host, cluster):
        (data,) = (data for data in self._own_data(host) if data.cluster == cluster)
        if data is not self.data[host]:
            self.copies[host] = tuple(other for other in self.copies[host] if other is not data)
            self._keep(host)
        else:
            exemptions = data.exemptions._replace(overruled=data.exemptions.overruled | data.fenced_by)
            data = replace(data, exemptions=exemptions, preferred_to=data.preferred_to | data.fenced_by)
        self.enabled -= {host}
        self.marked -= {host}
        self.data[host] = replace(data, gave_way=False, fenced_by=frozenset())

    def finish(self):
        """Heal the network, and start all members. Follow the advice if none serves. Raises Violation."""
        world = self.after(("heal",)) if self.isolated else self
        world = world.after(("start", *(host for host in self.hosts if host not in world.running)))
        world._check_reports()
        for history in {history for history, _ in world.splits}:  # the successor keeps its leader meanwhile
            world.after(("reboot", *(host for host in world.running if world.data[host].history == history)))
        if not world._serving():
            world = world._follow_advice()
            if not world._serving():
                raise Violation("stuck", f"the advice has not helped: {world.errors}")
        return world

    # What the commands accept.

    def _is_ours(self, host):
        return bool(self.data[host]) and self.data[host].cluster > 0

    def _own_data(self, host):
        return [data for data in (self.data[host], *self.copies[host]) if data]

    def _exchanged(self, host, source):
        """Return the data that a member uses, or has set aside if that is of the source's cluster."""
        latest = self._own_data(host)[:1]
        return [
            data
            for data in latest
            if data is self.data[host]
            or (data.cluster == source.cluster and source is not self.snapshot)
            or set(data.members.values()) & set(source.members.values())
        ]

    def _is_listening(self, host, datas):
        others = {other for data in datas for other in data.members}
        return any(self._reaches(host, other) for other in others & self.running)

    def _sources(self, host):
        """Return the sources of a recovery that `recover` neither refuses nor takes for a copy."""
        if self.data[host] and not self._is_ours(host):
            return []
        directories = [other for other in self.hosts if self._is_ours(other) and other not in self.running]
        sources = [*directories, "snapshot", *(["archive", "point in time"] if self.archive else [])]
        read = {name: self._read_source(name)[1] for name in sources}
        own = {name: self._exchanged(host, data) for name, data in read.items()}
        return [
            name
            for name, data in read.items()
            if (host in data.members or any(old.cluster == data.cluster for old in own[name]))
            and not self._is_listening(host, [*own[name], data])
        ]

    def _read_source(self, source):
        """Return the data that a recovery takes, and the data whose log it reads."""
        if source == "snapshot":
            return self.snapshot, self.snapshot
        if source in self.hosts:
            return self.data[source], self.data[source]
        latest = replace(self.archive[max(self.archive)], record=None, replaced=frozenset(), is_copy=False)
        return (latest if source == "archive" else replace(latest, log=latest.log[:-1])), latest

    def _archived(self, named):
        clusters = {data.cluster for data in named}
        return {
            str(timeline): max(data.revision for data in (end, *named) if data.cluster == end.cluster)
            for timeline, end in self.archive.items()
            if end.cluster in clusters
        }

    def _ways_back(self, host):
        current = self.data[host]
        clusters = [data.cluster for data in self._own_data(host)]
        unique = {
            data.cluster for data in self._own_data(host) if clusters.count(data.cluster) == 1 and data.writes
        }
        if not current:
            return sorted(unique)
        others = set() if self._is_listening(host, [current]) else unique - {current.cluster}
        return sorted(others | (unique & {current.cluster} if current.is_fenced else set()))

    def _can_join(self, host, leader):
        voters = self.data[leader].voters - {host}
        return (
            self._is_ours(leader) and self._reaches(host, leader) and voters <= set(self._followers(leader))
        )

    def _can_promote(self, host):
        leader = self.leaders[host]
        return host in self.data[leader].learners and self._can_join(host, leader)

    def _keep(self, host):
        if self.data[host]:
            self.copies[host] = (self.data[host], *self.copies[host])
        self.data[host] = None

    # Raft.

    def _new_id(self):
        self.last_id += 1
        return self.last_id

    def _change(self, host, **fields):
        self.data[host] = replace(self.data[host], **fields)

    def _reaches(self, host, other):
        return (host in self.isolated) == (other in self.isolated)

    def _dialled(self, host, listed=None):
        """Return the running hosts that a member lists and reaches."""
        listed = self.data[host].members if listed is None else listed
        side = self.running & self.isolated if host in self.isolated else self.running - self.isolated
        return [other for other in listed if other in side]

    def _followers(self, host):
        """Return the members that follow this one if it leads, including itself."""
        data = self.data[host]
        return [
            other
            for other in self._dialled(host)
            if self.data[other].member_id == data.members[other]
            and self.data[other].members.get(host) == data.member_id
            and self.data[other].accepts(data)
        ]

    def _has_quorum(self, host, without=frozenset()):
        voters = self.data[host].voters
        present = voters.intersection(self._followers(host)) - without
        return host in present and 2 * len(present) > len(voters)

    def _can_win(self, host, without=frozenset()):
        return self._has_quorum(host, without) and self.leaders.keys().isdisjoint(self._followers(host))

    def _founder(self, host):
        return Data(ORIGINAL, host + 1, {other: other + 1 for other in self.sites[0]})

    def _bootstrap(self, host):
        peers = [self.data[other] for other in self._dialled(host, self.sites[0])]
        if host in self.marked.union(self.sites[1]) or any(
            peer.record and ORIGINAL in peer.record.in_force.cluster_ids for peer in peers
        ):
            self.errors[host] = ("must join",)
        elif any(peer.log and peer.members.get(host) == host + 1 for peer in peers):
            self.errors[host] = ("already bootstrapped",)
        else:
            self.data[host] = self._founder(host)

    def _commit(self, leader, *, is_write, term=0):
        data = self.data[leader]
        log = (*data.log, Entry(self._new_id(), term or data.log[-1].term, is_write))
        for host in self._followers(leader):
            self._change(host, log=log)
        lag = self.settings.archive_lag
        if lag is not None and data.cluster > 0 and len(log) > lag:
            self.archive[log[0].id] = replace(self.data[leader], log=log[: len(log) - lag])

    def _rank(self, host):
        log = self.data[host].log
        return (log[-1].term, len(log)) if log else (0, 0)

    def _keep_leaders(self):
        """Let each leader that still has a quorum bring its followers up to date."""
        leading = [host for host, leader in self.leaders.items() if host == leader and self._has_quorum(host)]
        self.leaders = {}
        for leader in leading:
            if all(self._rank(host) <= self._rank(leader) for host in self._followers(leader)):
                self._lead(leader)

    def _elect(self):
        returning = set(filter(self._is_returning, self.starting & self.running))
        for host in sorted(self.running - self.leaders.keys(), key=self._rank, reverse=True):
            if self._can_win(host, without=self.abstaining):
                if not self._has_quorum(host, without=returning):
                    raise Violation("split", f"the returning hosts {sorted(returning)} elect host {host}")
                self._commit(host, is_write=False, term=self._new_id())
                self._lead(host)

    def _lead(self, leader):
        for host in self._followers(leader):
            self.leaders[host] = leader
            self.served |= {host}
            led = self.data[leader]
            data = self.data[host]
            if (data.log, data.members, data.learners) != (led.log, led.members, led.learners):
                self._change(host, log=led.log, members=led.members, learners=led.learners)
            if data.fenced_by:
                self._witness(host, data.fenced_by)
                self._outlive(host, data.fenced_by)

    def _exit(self, hosts):
        self.running -= set(hosts)
        self.served -= set(hosts)
        self.leaders = {host: leader for host, leader in self.leaders.items() if host not in hosts}

    def _settle(self):
        self._stop_empty_founders()
        self._keep_leaders()
        self._ask(self.starting if self.settings.elects_first else self.running)
        self._elect()
        self.starting = frozenset()
        before = None
        while before != (before := (self.abstaining, set(self.leaders))):  # a fence can end with an answer
            self._ask(self.running)
            self._elect()
        self._check_nobody_is_kept_down()

    # Fencing.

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
        )

    def _received(self, host):
        return codec.load_report(codec.dump_report(self._report(host)))

    def _check_premise(self, host):
        data = self.data[host]
        others = self._dialled(host, map(int, data.record.peer_urls))
        verdicts = {
            other: rule.check_premise(data.cluster, data.record, self._received(other)) for other in others
        }
        named = [other for other, verdict in verdicts.items() if verdict is not Verdict.GO_ON]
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
        """Let members ask the recovered members that they dial. One that starts or is fenced asks all."""
        contacts = set()
        has_recovered = any(
            self.data[host].record or self.data[host].exemptions.outlived for host in self.running
        )
        for host in sorted(hosts & self.running) if has_recovered else ():
            data = self.data[host]
            others = {other: self.data[other] for other in self._dialled(host)}
            if host in self.starting or data.fenced_by:
                peers = [self._received(other) for other in others if others[other].exemptions.outlived]
                self._outlive(host, rule.outlived_by_peers(data.history, peers))
            for other in others:
                if others[other].record and others[other].cluster != data.cluster:
                    report = self._received(other)
                    self._judge(host, other, report)
                    if rule.are_rivals(self._report(host), report):
                        contacts |= {(host, other), (other, host)}
            if host in self.leaders:
                self._witness(host, {others[other].cluster for other in self._successors(host)})
        self.contacts = frozenset(contacts)

    def _judge(self, host, other, report):
        data = self.data[host]
        verdict = rule.check_old_member(
            data.history, data.exemptions, report, has_had_leader=host in self.served
        )
        if verdict is Verdict.FENCE and report.cluster_id not in data.fenced_by:
            self._check_fence(host, other)
            self._change(host, fenced_by=data.fenced_by | {report.cluster_id})
        elif host in self.leaders and rule.is_successor(data.history, report):
            self._outlive(host, {report.cluster_id})

    def _check_fence(self, host, other):
        data = self.data[host]
        successor = self.data[other]
        if host in self.served:
            raise Violation("stopped", f"host {host} has had a leader, and is fenced")
        if successor.is_copy:
            raise Violation("copy", f"the copy on host {other} fences host {host}")
        if other not in self._successors(host):
            raise Violation(
                "unrelated", f"host {other} fences host {host}, whose cluster it has not replaced"
            )
        lacking = data.writes - successor.writes - self.reported
        if len(lacking) > rule.count_unread(data.tail(self.settings.described), successor.record.logs):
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
        """Return the hosts that a member dials, and whose cluster has begun to replace its own."""
        history = self.data[host].history
        found = {other: self.data[other] for other in self._dialled(host)}
        return [
            other
            for other, data in found.items()
            if data.record
            and data.log
            and not data.is_copy
            and all(history)
            and history in data.record.histories
        ]

    def _witness(self, host, clusters):
        data = self.data[host]
        if not clusters <= data.served_beside:
            self.splits |= {(data.history, cluster) for cluster in clusters}
            self._change(host, served_beside=data.served_beside | clusters)

    def _is_returning(self, host):
        """Return whether a starting member reaches a serving successor, and its own side is not in use."""
        data = self.data[host]
        serving = {self.data[other].cluster for other in self._successors(host) if other in self.leaders}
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

    # The end.

    def _serving(self):
        return sorted(leader for leader in set(self.leaders.values()) if self._is_ours(leader))

    def _check_reports(self):
        """Each side must report the recovered cluster that it dials. Otherwise doctor sees different ids."""
        for host in self.leaders:
            data = self.data[host]
            for other in self._dialled(host):
                replaced = self.data[other].replaced
                is_rival = data.cluster != self.data[other].cluster and replaced & {
                    data.cluster,
                    *data.replaced,
                }
                if is_rival and (host, other) not in self.contacts:
                    raise Violation("unreported", f"host {host} serves beside host {other}")

    def _follow_advice(self):
        """Do what the error of a refused start says. Otherwise follow doctor's remedy for a lost quorum."""
        for host, (kind, *named) in self.errors.items():
            if kind == "refused":
                world = self.after(("stop", *named, *self.errors))
                for other in named:
                    world = world.after(("set_aside", other))
                world = world.after(("start", host))
                if not world.data[host].gave_way:  # the archive can still fence it, with other advice
                    return world
        if fenced := sorted(self.abstaining):
            world = self.after(("stop", *fenced))
            for host in fenced:
                if world.data[host].cluster in world._ways_back(host):
                    world = world.after(("go_back", host, world.data[host].cluster))
            if (world := world.after(("start", *fenced)))._serving():
                return world
        ours = [host for host in self.hosts if self._is_ours(host) or not self.data[host]]
        if not ours:
            return self.after(("stop", *self.hosts)).after(("lose_disk", 0))._follow_advice()
        world = self.after(("stop", *ours))
        first, *others = ours
        world = world.after(("recover", first, "archive" if self.archive else "snapshot"))
        for other in others:
            world = world.after(("set_aside", other))
        return world.after(("start", first))
