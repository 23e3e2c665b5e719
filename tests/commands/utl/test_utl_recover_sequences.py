"""Random sequences of writes, recoveries, going back and setting aside, on the directories of real members.

Each acknowledged write must then be served, or the command that has left it out must have said so.
"""

import json
import random
import re
import shlex
import shutil
from collections import Counter

import pytest

from etcdpy.client import prefix
from tests.commands.utl.conftest import Utl
from tests.operations.fencing.hosts import GAVE_WAY, with_archive
from tests.support.server import READY_LINE
from tests.support.tiers import sized
from tests.support.waiting import eventually

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

KEY = re.compile(rb"key-\d{4}")
# The rest of a segment is preallocated.
FILE_BYTES_MAX = 1 << 20
STEPS = 12


def keys_in(directory):
    """Return the keys that occur in the files of a member or a copy. This uses no code of the product."""
    keys = set()
    for path in directory.glob("*/*"):
        with path.open("rb") as file:
            keys.update(KEY.findall(file.read(FILE_BYTES_MAX)))
    return keys


class Operator:
    """Takes random steps. All members are stopped between them.

    Attributes:
        waiting: the copy that each member without data has last set aside.
        said: the writes of the data that a command has named.
        done: how often each step has had an effect.
    """

    def __init__(self, site, archive, utl, seed):
        self.site = site
        self.archive = archive
        self.utl = utl
        self.rng = random.Random(seed)
        self.members = {member.name: member for member in site.members}
        self.acknowledged = set()
        self.said = set()
        self.waiting = {}
        self.done = Counter()
        self.cluster_ids = []
        self.snapshots = []
        self._write_to(site.members)
        self.cluster_ids.append(self._describe(site.members[0].name)["cluster_id"])

    def write(self):
        """Write to a cluster that has a quorum. Some of its members may miss that."""
        described = {name: self._describe(name) for name in self.members if name not in self.waiting}
        if not described:
            return
        cluster_id = described[self.rng.choice(sorted(described))]["cluster_id"]
        own = {name: facts for name, facts in described.items() if facts["cluster_id"] == cluster_id}
        voters = {frozenset(facts["members"]) for facts in own.values()}
        quorum = len(next(iter(voters))) // 2 + 1
        if len(voters) == 1 and len(own) >= quorum:
            names = self.rng.sample(sorted(own), self.rng.randint(quorum, len(own)))
            self._write_to([self.members[name] for name in names])

    def recover(self):
        names = sorted(self.members)
        target = self.rng.choice(names)
        choices = [*names, *names, self.archive, self.rng.choice(self.snapshots)]
        sources = list(dict.fromkeys(self.rng.sample(choices, self.rng.randint(1, 3))))
        if (
            self._recover(target, sources, names if self.rng.random() < 0.5 else [])
            and self.rng.random() < 0.7
        ):
            joiners = [self.members[name] for name in sorted(self.waiting) if self.rng.random() < 0.7]
            self._write_to([self.members[target]], joiners)

    def go_back(self):
        names = sorted(self.members)
        target = self.rng.choice(names)
        others = [f"--other-member={name}" for name in names] if self.rng.random() < 0.6 else []
        before = {name: self._used_keys(name) for name in names}
        result = self._run(target, "--in-place", f"--go-back={self.rng.choice(self.cluster_ids)}", *others)
        if result is not None:
            self.done["go back"] += 1
            for name in names:
                if missing := before[name] - self._used_keys(name):
                    assert any(warning.startswith(f"{name} had ") for warning in result["warnings"]), result
                    self.said |= missing

    def set_aside(self):
        name = self.rng.choice(sorted(self.members))
        if name not in self.waiting:
            keys = self._used_keys(name)
            cluster_id = self._describe(name)["cluster_id"]
            result = self._run(name, "--set-aside")
            assert (result["cluster_id"], result["keys"] <= len(keys)) == (cluster_id, True)
            self.said |= keys
            self.done["set aside"] += 1

    def finish(self):
        """Recover from all directories, and check what the result serves."""
        names = sorted(self.members)
        assert self._recover(names[0], names, names)
        member = self.members[names[0]]
        self.site.serve(member)
        with self.site.connect(member, timeout=60) as client:
            served = {found.key for found in client.get(prefix("key-"))}
        assert served >= self.acknowledged - self.said
        assert served & self.acknowledged == self._used_keys(member.name)

    def _recover(self, target, sources, others):
        """Run the command, and check that it names each directory whose writes the result lacks."""
        involved = {target, *others, *(name for name in sources if name in self.members)}
        before = {name: self._used_keys(name) or self._waiting_keys(name) for name in involved}
        flags = [f"--other-member={name}" for name in others]
        flags += [f"--initial-cluster={target}={self.members[target].peer_url}", "--bump-revision=1000000000"]
        result = self._run(target, *sources, "--in-place", *flags)
        if result is not None and result["chosen"] is None:
            self.done["question"] += 1
            command = self.rng.choice(list(result["commands"].values()))
            result = self._run(target, *shlex.split(command)[2:])
        if result is None:
            return False
        self.done["recover"] += 1
        self.cluster_ids.append(result["cluster_id"])
        for name, keys in before.items():
            if missing := keys - self._used_keys(target):
                counts = [count for data, count in result["left_out_writes"].items() if data.startswith(name)]
                assert any(count is None or count >= len(missing) for count in counts), (
                    name,
                    missing,
                    result,
                )
                assert any(
                    warning.startswith(name) and "left out" in warning for warning in result["warnings"]
                )
                self.said |= missing
                self.done["left out"] += 1
        return True

    def _write_to(self, members, joiners=()):
        site = self.site
        site.boot(*members)
        for member in members:
            eventually(lambda member=member: READY_LINE in site.log(member) or not member.is_running, 90)
        if members[0].is_running:
            for joiner in joiners:
                site.serve(joiner, flags=[site.join(members[0])])
                del self.waiting[joiner.name]
            with site.connect(members[0], timeout=60) as client:
                for _ in range(self.rng.randint(0, 3) if self.snapshots else 1):
                    key = b"key-%04d" % len(self.acknowledged)
                    eventually(lambda key=key: client.put(key, ""), 90)
                    self.acknowledged.add(key)
                self.snapshots.append(f"snapshot-{len(self.snapshots)}")
                client.save_snapshot(site.directory / self.snapshots[-1])
            self.done["write"] += 1
        else:
            assert GAVE_WAY in site.log(members[0])  # the archive has grown since its recovery
        site.kill_all()

    def _run(self, name, *words):
        """Return the JSON of a command, or None if it has refused."""
        copies = {name: set(self._copies(name)) for name in self.members}
        done = self.utl.run("recover", f"--data-dir={name}", *words, "-w", "json")
        for other in self.members:
            if any((self.site.directory / other).glob("member/wal/*.wal")):
                self.waiting.pop(other, None)
            elif other not in self.waiting:
                (self.waiting[other],) = set(self._copies(other)) - copies[other]
        assert done.output or done.code, done.errors
        return json.loads(done.output) if done.output else None

    def _describe(self, name):
        return self._run(name, "--dry-run")

    def _copies(self, name):
        return (self.site.directory / name).glob("member.before-*")

    def _used_keys(self, name):
        return keys_in(self.site.directory / name / "member") & self.acknowledged

    def _waiting_keys(self, name):
        return keys_in(self.waiting[name]) & self.acknowledged if name in self.waiting else set()


def test_each_acknowledged_write_is_served_or_was_reported(tmp_path):
    done = Counter()
    seeds = sized(2, 40)
    for seed in range(seeds):
        utl = Utl(tmp_path / f"seed-{seed}")
        utl.directory.mkdir()
        site, archive = with_archive(utl.directory)
        with site:
            operator = Operator(site, archive, utl, seed)
            steps = [operator.write, operator.recover, operator.go_back, operator.set_aside]
            for step in operator.rng.choices(steps, [3, 4, 2, 1], k=STEPS):
                step()
            operator.finish()
        done += operator.done
        shutil.rmtree(utl.directory)
    if seeds > 10:  # which member leads changes the steps, so a short run can miss a kind
        assert done.keys() == {"write", "recover", "question", "left out", "go back", "set aside"}
