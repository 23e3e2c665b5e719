"""A small model of hosts, their data and their network, which calls the real rule and the real codec.

Raft is reduced to its outcome: a connected majority has a leader, and copies the longest log.
The model also keeps the truth, with one clock, and checks each fence against it.
"""

from copy import copy
from dataclasses import dataclass, field, replace
from itertools import combinations
from typing import NamedTuple

from etcdpy.operations.fencing import codec
from etcdpy.operations.fencing.rule import Verdict, count_left_out, decide, witnessed_after
from etcdpy.operations.fencing.sides import Activity, History, LogTail, Record, Side, Write

ORIGINAL = 1
STEP_S = 10
CLOCK_OFFSETS_S = (0, 3600, -3600, 86400, -25)


class Violation(Exception):
    """A broken promise. The first argument is its kind."""


class Entry(NamedTuple):
    """An acknowledged write, a new voter, or going back. `time` is the true time, and also the id."""

    time: int
    cluster: int
    is_key: bool = True


@dataclass(frozen=True)
class Data:
    """The data of one member.

    Attributes:
        members: the member id on each host.
        base: the keys that a recovery has taken from its source.
        heard: the entries of any cluster that this member has had a chance to learn about.
        fence: None, or the number of writes that the member's error names.
    """

    cluster: int
    member_id: int
    members: dict
    base: frozenset = frozenset()
    log: tuple = ()
    activity: Activity = field(default_factory=Activity)
    record: Record | None = None
    witnessed: dict = field(default_factory=dict)
    heard: frozenset = frozenset()
    has_served: bool = False
    fence: int | None = None

    @property
    def keys(self):
        return self.base | {entry for entry in self.log if entry.is_key}


class Recovery(NamedTuple):
    """The truth about a recovery."""

    time: int
    replaced: frozenset


def rule_of_0_7_0(own, other):
    return Verdict.FENCE if other.replaces(own) and other.has_leader else Verdict.GO_ON


class World:
    """A healthy cluster with one key and a snapshot. The methods up to `finish` are the steps.

    Args:
        archive_lag: how many writes the archive lacks; None if the members have no archive.
        elects_first: whether members elect a leader before they reach other clusters, or afterwards.
    """

    def __init__(self, size, archive_lag=None, rule=decide, elects_first=False):
        self.hosts = range(size)
        self.archive_lag = archive_lag
        self.rule = rule
        self.elects_first = elects_first
        self.now = 100_000
        members = {host: host + 1 for host in self.hosts}
        self.data = {host: Data(ORIGINAL, host + 1, members) for host in self.hosts}
        self.copies = dict.fromkeys(self.hosts, ())
        self.running = frozenset(self.hosts)
        self.isolated = frozenset()
        self.leaders = {}
        self.verdicts = {}
        self.archive = {}
        self.recoveries = {}
        self.entries = frozenset()
        self.named = frozenset()
        self.unknowable = 0
        self._settle()
        self.write(0)
        self.snapshot = self.data[0]

    def after(self, step):
        """Return the world after a step, which is the name of a method and its arguments."""
        world = copy(self)
        for name in ("data", "copies", "archive", "recoveries"):
            setattr(world, name, dict(getattr(self, name)))
        world.now += STEP_S
        getattr(world, step[0])(*step[1:])
        world._settle()
        return world

    def possible_steps(self):
        stopped = [host for host in self.hosts if host not in self.running]
        bootable = [host for host in stopped if self.data[host] and self.data[host].fence is None]
        writers = sorted(set(self.leaders.values()))
        steps = [("write", host) for host in writers]
        steps += [("stop", host) for host in self.running]
        steps += [("stop", *self.running)] * (len(self.running) > 1)
        steps += [("start", *hosts) for size in (1, 2, 3) for hosts in combinations(bootable, size)]
        if self.isolated:
            steps += [("heal",), *(("heal_during_write", host) for host in writers)]
        else:
            sizes = range(1, len(self.hosts) // 2 + 1)
            steps += [("partition", *hosts) for size in sizes for hosts in combinations(self.hosts, size)]
        for host in stopped:
            steps += [("recover", host, source) for source in self._sources(host)]
            steps += [("go_back", host, cluster) for cluster in self._ways_back(host)]
            if self.data[host]:
                steps.append(("set_aside", host))
            else:
                steps += [("join", host, leader) for leader in writers if self._can_join(host, leader)]
        return steps

    # The steps.

    def write(self, host):
        self._commit(self.leaders[host], is_key=True)

    def stop(self, *hosts):
        self.running -= set(hosts)

    def start(self, *hosts):
        """Start members together. A recovered one asks before it can have a leader."""
        self.running |= set(hosts)
        if self.rule is decide:
            first = [host for host in hosts if self._may_give_way(host)]
            self._meet([pair for pair in self._pairs() if pair[0] in first])
            for host in self.running.intersection(first):
                self._read_archive(host)

    def partition(self, *hosts):
        self.isolated = frozenset(hosts)

    def heal(self):
        self.isolated = frozenset()

    def heal_during_write(self, host):
        """All members decide at once, by reports that were sent just before a write."""
        writers = self._followers(host)
        self.heal()
        reports = {member: self._side(member) for member in self.running}
        self._commit(host, is_key=True, hosts=writers)
        self._meet(self._pairs(), reports)

    def recover(self, host, source):
        chosen, read = self._read_source(source)
        old = [*self._own_data(host), read]
        self.named |= frozenset().union(*(data.keys for data in old)) - chosen.keys
        earlier = [data.record for data in old if data.record]
        ends = [end for record in earlier for end in record.log_ends.items()]
        ends += [(History(data.cluster), len(data.log)) for data in old]
        outdated = set()
        if chosen.record:
            outdated = chosen.record.cluster_ids if chosen.log else chosen.record.outdated_ids
        urls = {url for record in earlier for url in record.peer_urls}
        record = Record(
            time=self._clock(host),
            revision=1 + len(chosen.keys),
            member_ids=frozenset(member_id for data in old for member_id in data.members.values()),
            peer_urls=tuple(urls | {str(member) for data in old for member in data.members}),
            log_ends=dict(sorted(ends, key=lambda end: end[1])),
            request_ids=frozenset(entry.time for data in old for entry in data.log),
            outdated_ids=frozenset(outdated),
            archived=self._archived(old) if source in ("archive", "point in time") else {},
        )
        self._keep(host)
        self.data[host] = Data(self.now, self.now, {host: self.now}, chosen.keys, record=record)
        self.recoveries[self.now] = Recovery(self.now, frozenset(record.cluster_ids))

    def set_aside(self, host):
        self.named |= self.data[host].keys
        self._keep(host)

    def join(self, host, leader):
        members = {**self.data[leader].members, host: self.now}
        followers = self._followers(leader)
        for follower in followers:
            self._change(follower, members=members)
        self.data[host] = Data(self.data[leader].cluster, self.now, members, self.data[leader].base)
        self.running |= {host}
        self._commit(leader, is_key=False, hosts=followers)

    def go_back(self, host, cluster):
        (data,) = (data for data in self._own_data(host) if data.cluster == cluster)
        if data is not self.data[host]:
            self.copies[host] = tuple(other for other in self.copies[host] if other is not data)
            if self.data[host]:
                self.set_aside(host)
        entry = Entry(self.now, cluster, is_key=False)
        self.entries |= {entry}
        activity = replace(data.activity, went_back_at=self._clock(host))
        self.data[host] = replace(data, fence=None, activity=activity, heard=data.heard | {entry})

    def finish(self):
        """Heal the network, restart all members, and check the promises after each. Raises Violation."""
        bootable = [host for host in self.hosts if self.data[host] and self.data[host].fence is None]
        world = self.after(("heal",)).after(("start", *(set(bootable) - self.running)))
        world._check()
        running = tuple(world.running)
        world = world.after(("stop", *running))
        for host in running:
            world = world.after(("start", host))
        world._check()
        return world

    # What the commands accept.

    def _own_data(self, host):
        return [data for data in (self.data[host], *self.copies[host]) if data]

    def _is_listening(self, host, datas):
        others = {other for data in datas for other in data.members}
        return any(self._reaches(host, other) for other in others & self.running)

    def _sources(self, host):
        directories = [other for other in self.hosts if self.data[other] and other not in self.running]
        sources = [*directories, "snapshot", *(["archive", "point in time"] if self.archive else [])]
        own = self._own_data(host)
        return [name for name in sources if not self._is_listening(host, [*own, self._read_source(name)[1]])]

    def _read_source(self, source):
        """Return the data that a recovery takes, and the data whose log it reads."""
        if source == "snapshot":
            return self.snapshot, self.snapshot
        if source in self.hosts:
            return self.data[source], self.data[source]
        latest = replace(self.archive[max(self.archive)], record=None)
        return (latest if source == "archive" else replace(latest, log=latest.log[:-1])), latest

    def _archived(self, old):
        ends = {cluster: [len(data.keys)] for cluster, data in self.archive.items()}
        for data in old:
            ends.get(data.cluster, []).append(len(data.keys))
        return {str(cluster): max(revisions) for cluster, revisions in ends.items()}

    def _ways_back(self, host):
        current = self.data[host]
        clusters = [data.cluster for data in self._own_data(host)]
        unique = [cluster for cluster in clusters if clusters.count(cluster) == 1]
        if not current:
            return unique
        others = [] if self._is_listening(host, [current]) else set(unique) - {current.cluster}
        return [
            *others,
            *([current.cluster] if current.fence is not None and current.cluster in unique else []),
        ]

    def _can_join(self, host, leader):
        voters = set(self.data[leader].members) - {host}
        return self._reaches(host, leader) and voters <= set(self._followers(leader))

    def _keep(self, host):
        if self.data[host]:
            self.copies[host] += (self.data[host],)
        self.data[host] = None

    # Raft.

    def _clock(self, host):
        return self.now + CLOCK_OFFSETS_S[host]

    def _change(self, host, **fields):
        self.data[host] = replace(self.data[host], **fields)

    def _reaches(self, host, other):
        return (host in self.isolated) == (other in self.isolated)

    def _peers(self, host):
        """Return the running members that this one lists and reaches, including itself."""
        members = self.data[host].members
        running = [other for other in members if other in self.running and self._reaches(host, other)]
        return [other for other in running if self.data[other].member_id == members[other]]

    def _followers(self, host):
        own_id = self.data[host].member_id
        return [other for other in self._peers(host) if self.data[other].members.get(host) == own_id]

    def _commit(self, leader, *, is_key, hosts=None):
        data = self.data[leader]
        entry = Entry(self.now, data.cluster, is_key)
        self.entries |= {entry}
        for host in hosts or self._followers(leader):
            self._append(host, (*data.log, entry))
        if self.archive_lag is not None:
            log = self.data[leader].log
            self.archive[data.cluster] = replace(self.data[leader], log=log[: len(log) - self.archive_lag])

    def _append(self, host, log):
        """A member that catches up sees old writes for the first time, and takes them for new."""
        data = self.data[host]
        if len(log) > len(data.log):
            seen = Activity(Write(2, len(log), log[-1].time, self._clock(host)), len(log))
            self._change(host, log=log, activity=data.activity.merged(seen), heard=data.heard | set(log))

    def _elect(self):
        waiting = {host for (host, _), verdict in self.verdicts.items() if verdict is Verdict.WAIT}
        leading = set(self.leaders.values())
        self.leaders = {}
        for host in sorted(self.running, key=lambda host: (-len(self.data[host].log), host not in leading)):
            followers = self._followers(host)
            has_quorum = 2 * len(followers) > len(self.data[host].members)
            is_complete = all(len(self.data[other].log) <= len(self.data[host].log) for other in followers)
            may_lead = host in leading or host not in waiting
            if has_quorum and is_complete and may_lead and self.leaders.keys().isdisjoint(followers):
                self.leaders |= dict.fromkeys(followers, host)
        for host, leader in self.leaders.items():
            self._append(host, self.data[leader].log)
            self._change(host, has_served=True)

    def _settle(self):
        self.verdicts = {}
        if not self.elects_first:
            leaders = self.leaders
            self._elect_only(set(leaders.values()))
            self._exchange()
        while True:
            before = (self.running, self.leaders)
            self._elect()
            self._exchange()
            if (self.running, self.leaders) == before:
                return

    def _elect_only(self, leading):
        """Keep the leaders that still have a quorum."""
        self.leaders = {}
        for leader in leading & self.running:
            followers = self._followers(leader)
            if 2 * len(followers) > len(self.data[leader].members):
                self.leaders |= dict.fromkeys(followers, leader)

    # Fencing.

    def _exchange(self):
        if self.recoveries:
            for host in self.leaders.keys() & self.running:
                self._ask_peers(host)
            self._meet(self._pairs())

    def _may_give_way(self, host):
        data = self.data[host]
        return data.record and not data.activity.has_written and len(data.members) == 1

    def _pairs(self):
        """Return who contacts whom in another cluster."""
        return [
            (host, other)
            for host in self.running
            for other in self.running
            if self.data[host].cluster != self.data[other].cluster
            and self._reaches(host, other)
            and (other in self.data[host].members or self._asks(host, other))
        ]

    def _asks(self, host, other):
        data = self.data[host]
        is_asking = len(data.members) == 1 or self.leaders.get(host) == host
        return self.rule is decide and is_asking and data.record and str(other) in data.record.peer_urls

    def _side(self, host):
        data = self.data[host]
        return Side(
            History(data.cluster),
            data.member_id,
            has_leader=host in self.leaders,
            has_served=data.has_served,
            activity=data.activity,
            record=data.record,
            witnessed=data.witnessed,
        )

    def _sent(self, side, sender, receiver):
        return codec.load_side(codec.dump_side(side, self._clock(sender)), self._clock(receiver))

    def _ask_peers(self, host):
        for other in self._peers(host):
            data = self.data[host]
            if other != host:
                peer = self._sent(self._side(other), other, host)
                own_entries = {entry for entry in self.data[other].heard if entry.cluster == data.cluster}
                self._change(
                    host,
                    activity=data.activity.merged(peer.activity),
                    record=data.record or peer.record,
                    heard=data.heard | own_entries,
                )

    def _meet(self, pairs, reports=None):
        """Let all pairs exchange their reports at once, and then fence the members that have lost."""
        reports = reports or {host: self._side(host) for host in self.running}
        heard = {host: self.data[host].heard for host in self.running}
        received = {}
        self.verdicts = {}
        for host, other in {*pairs, *((other, host) for host, other in pairs)}:
            report = self._sent(reports[other], other, host)
            received[host, other] = report
            self.verdicts[host, other] = self.rule(self._side(host), report)
            if self._side(host).replaces(report):
                witnessed = witnessed_after(self._side(host), report)
                self._change(host, witnessed=witnessed, heard=self.data[host].heard | heard[other])
        losers = sorted(pair for pair, verdict in self.verdicts.items() if verdict is Verdict.FENCE)
        fences = {}
        for host, winner in losers:
            if self.rule is decide:
                self._ask_peers(host)
            if self.rule(self._side(host), received[host, winner]) is Verdict.FENCE:
                self._check_fence(host, self.data[winner].cluster, heard[winner])
                fences[host] = winner
        self._check_survivor(fences)
        for host, winner in fences.items():
            self._fence(host, received[host, winner])

    def _read_archive(self, host):
        record = self.data[host].record
        for cluster in record.cluster_ids & self.archive.keys():
            revision = len(self.archive[cluster].keys)
            writer = Side(History(cluster), 0, activity=Activity(Write(0, 0, 0, self._clock(host))))
            has_grown = revision > record.archived.get(str(cluster), revision)
            if has_grown and self.rule(self._side(host), writer) is Verdict.FENCE:
                self._fence(host, writer)

    def _count_left_out(self, host, other):
        data = self.data[host]
        writes = {index: entry.time for index, entry in enumerate(data.log, 1) if entry.is_key}
        tail = LogTail(History(data.cluster), data.member_id, 1, writes)
        return count_left_out(self._side(host), other, lambda: tail)

    def _fence(self, host, winner):
        left_out = self._count_left_out(host, winner)
        # The error of a recovered member warns of all its data. That of an old one must have the number.
        if left_out or not winner.replaces(self._side(host)) or self.rule is not decide:
            self.named |= self.data[host].keys
        self._change(host, fence=left_out)
        self.running -= {host}
        self.leaders = {member: leader for member, leader in self.leaders.items() if member != host}

    # The promises.

    def _check_fence(self, host, winner, heard_by_winner):
        cluster = self.data[host].cluster
        recovery = self.recoveries.get(winner)
        since = recovery.time if recovery and cluster in recovery.replaced else 0
        written = {entry for entry in self.entries if entry.cluster == cluster and entry.time > since}
        knowable = heard_by_winner.union(*(self.data[peer].heard for peer in self._peers(host)))
        if written & knowable:
            raise Violation("stopped", f"host {host} was fenced although its side has written")
        self.unknowable += bool(written)

    def _check_survivor(self, fences):
        beaten = {self.data[host].cluster: self.data[winner].cluster for host, winner in fences.items()}
        if any(beaten.get(winner) == loser for loser, winner in beaten.items()):
            raise Violation("both", "two clusters have fenced each other")

    def _check(self):
        serving = {self.data[leader].cluster: self.data[leader] for leader in self.leaders.values()}
        split = {
            self.data[host].cluster
            for (host, _), verdict in self.verdicts.items()
            if verdict is Verdict.SPLIT_BRAIN
        }
        if len(serving) > 1 and not split >= serving.keys():
            raise Violation("several", f"{len(serving)} clusters serve, and doctor reports no split brain")
        if not serving:
            return  # doctor reports `no-quorum`, and each fenced or waiting member names the next command
        told = set(self.named)
        for (host, other), verdict in self.verdicts.items():
            is_counted = self._count_left_out(host, self._sent(self._side(other), other, host)) > 0
            if verdict is Verdict.SPLIT_BRAIN or is_counted:
                told |= self.data[host].keys
        for data in serving.values():
            if hidden := {entry for entry in self.entries if entry.is_key} - data.keys - told:
                raise Violation("hidden", f"nothing names the missing writes {sorted(hidden)}")
