"""A small model of hosts, their data and their network, which calls the real rule and the real codec.

Raft is reduced to its outcome: a connected majority of the voters elects its newest log, and copies it. As in
etcd, a bootstrap and a restore derive all ids from the hosts. The model also keeps the truth about each write
and about which clusters have met, and checks each fence and each election against it.
"""

from copy import copy
from dataclasses import replace
from itertools import combinations

from etcdpy.operations.fencing.records import UNKNOWN_HISTORY, ArchivedCluster, History, Record, SnapshotMark
from tests.operations.fencing.model_data import BUMP, NO_EXEMPTIONS, ORIGINAL, Data, Entry, Violation
from tests.operations.fencing.model_guards import Guards


class World(Guards):
    """A healthy cluster with one write and a snapshot. The methods up to `finish` are the steps.

    Attributes:
        sites: the hosts of the first voters, and those of the read replicas. With two sites, all members have
            a replica's flags, and `--join` lists all hosts.
        starting: the hosts that have started in this step.
        splits: the pairs of a history and a successor beside which it has served.
        enabled: the hosts that the operator has started and not stopped.
        served: the running hosts that have had a leader since their start.
        errors: why the last start of each host has failed, and the hosts that its error names.
        reported: the writes that `recover` has reported as left out.
        contacts: the pairs of hosts of which the first reports the second.
        strays: the timelines of drills and clones, and whether each is a drill's.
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
        self.strays = ()
        self.is_archive_down = False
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
        if self.sites[1]:
            steps += self._steps_of_sites(writers)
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

    def _steps_of_sites(self, writers):
        steps = [("follow", host) for host in self.running if self._leader_to_follow(host) is not None]
        for leader in filter(self._is_ours, writers):
            data = self.data[leader]
            followers = self._followers(leader)
            steps += [("remove", host, leader) for host in data.learners if host not in followers]
            if len(data.voters) > 1 and data.voters <= set(followers):
                steps += [("demote", host) for host in data.voters]
            steps += [(kind, leader) for kind in ("drill", "clone")] * (
                bool(self.archive) and not self.strays
            )
        return steps + [("toggle_archive",)] * bool(self.archive)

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

    def clone(self, host, *, is_copy=False):
        """Recover a copy of a member's disk in place, in another network. It uploads, and is never met."""
        elsewhere = self.after(("stop", *self.running))
        elsewhere.recover(host, host, is_copy=is_copy)
        self.last_id = elsewhere.last_id
        data = elsewhere.data[host]
        timeline = ArchivedCluster("", History(data.cluster, self._new_id()), frozenset(data.record.named))
        self.strays += ((timeline, is_copy),)

    def drill(self, host):
        self.clone(host, is_copy=True)

    def toggle_archive(self):
        """Make the archive unreadable for the guards, or readable again."""
        self.is_archive_down = not self.is_archive_down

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
        revision = max(data.revision for data in (read, *self._own_data(host))) + BUMP
        snapshots = [mark for record in earlier for mark in record.snapshots]
        past = frozenset().union(*(data.snapshot_revisions for data in named if is_copy or not data.is_copy))
        if source == "snapshot" and member_ids.isdisjoint(read.members.values()):
            histories.add(UNKNOWN_HISTORY)
            snapshots.append(SnapshotMark(frozenset(read.members.values()), read.last_index, revision))
            past |= {revision}
        logs = []
        for data in named:
            is_kept = source != "point in time" and data.writes <= chosen.writes
            logs.append(replace(data.tail(self.settings.described), is_kept=is_kept))
            logs += [
                replace(log, is_kept=log.is_kept and is_kept)
                for log in (data.record.logs if data.record else ())
            ]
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
            snapshots=tuple(snapshots),
        )
        inherited = [data.replaced for data in (read, *own) if is_copy or not data.is_copy]
        replaced = frozenset(data.cluster for data in (read, *own)).union(*inherited)
        self._keep(host)
        self.marked -= {host}
        new_id = self._new_id()
        self.data[host] = Data(
            new_id,
            new_id,
            {host: new_id},
            chosen.writes,
            revision,
            new_id,
            (),
            record,
            replaced,
            is_copy,
            snapshot_revisions=past,
        )

    def set_aside(self, host):
        self.enabled -= {host}
        self._keep(host)
        self.marked |= {host}

    def join(self, host, leader):
        new_id = self._new_id()
        members = {**self.data[leader].members, host: new_id}
        learners = self.data[leader].learners.union([host] if self.sites[1] else [])
        for follower in self._followers(leader):
            self._change(follower, members=members, learners=learners)
        own = {"member_id": new_id, "exemptions": NO_EXEMPTIONS, "preferred_to": frozenset()}
        own["rejected_timelines"] = frozenset()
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

    def remove(self, host, leader):
        data = self.data[leader]
        members = {other: member_id for other, member_id in data.members.items() if other != host}
        for follower in self._followers(leader):
            self._change(follower, members=members, learners=data.learners - {host})

    def demote(self, host):
        """Let a voter remove itself, and join as a replica. It deletes its old data when it has caught up."""
        followers = self._followers(self.leaders[host])
        leader = min(self.data[host].voters - {host})
        self.remove(host, self.leaders[host])
        self.leaders |= dict.fromkeys(followers, leader)
        self._exit([host])
        self.join(host, leader)

    def follow(self, host):
        leader = self._leader_to_follow(host)
        self._exit([host])
        self._keep(host)
        self.join(host, leader)

    def go_back(self, host, cluster):
        (data,) = (data for data in self._own_data(host) if data.cluster == cluster)
        known = data.fenced_by.union(other.cluster for other in self._own_data(host) if other.record)
        if data is not self.data[host]:
            self.copies[host] = tuple(other for other in self.copies[host] if other is not data)
            self._keep(host)
        data = replace(
            data,
            exemptions=data.exemptions.with_overruled(known, is_overruling=True),
            preferred_to=data.preferred_to | known,
            rejected_timelines=frozenset(cluster.history.cluster_id for cluster, _ in self._timelines()),
        )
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

    def _is_listening(self, host, others):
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
            and not self._is_listening(host, {other for old in (*own[name], data) for other in old.voters})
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
        others = set() if self._is_listening(host, set(current.members)) else unique - {current.cluster}
        return sorted(others | (unique & {current.cluster} if current.is_fenced or self.sites[1] else set()))

    def _can_join(self, host, leader):
        voters = self.data[leader].voters - {host}
        return (
            self._is_ours(leader) and self._reaches(host, leader) and voters <= set(self._followers(leader))
        )

    def _leader_to_follow(self, host):
        cluster = self._choose_successor(host)
        leaders = (leader for leader in self.leaders.values() if self.data[leader].cluster == cluster)
        return next((leader for leader in leaders if self._can_join(host, leader)), None)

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
        for host in self.running - self.leaders.keys() if self.sites[1] else ():
            self._choose_successor(host)

    # The end.

    def _serving(self):
        return sorted(leader for leader in set(self.leaders.values()) if self._is_ours(leader))

    def _check_reports(self):
        """Each side must report the recovered cluster that it dials. Otherwise doctor sees different ids."""
        for host in self.leaders:
            data = self.data[host]
            for other in self._replaced_members(host):
                if self.data[other].cluster in data.replaced and self._is_unreported(host, other):
                    raise Violation("unreported", f"host {host} has replaced host {other}, which runs")
            for other in self._dialled(host):
                replaced = self.data[other].replaced
                is_rival = data.cluster != self.data[other].cluster and replaced & {
                    data.cluster,
                    *data.replaced,
                }
                if is_rival and self._is_unreported(host, other):
                    raise Violation("unreported", f"host {host} serves beside host {other}")

    def _is_unreported(self, host, other):
        """A recovery from only a snapshot cannot recognise the members that have joined since."""
        pair = (self.data[host], self.data[other])
        is_unknown = any(
            new.snapshot_revisions and old.member_id not in new.record.member_ids
            for new, old in (pair, pair[::-1])
        )
        return (host, other) not in self.contacts and not is_unknown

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
