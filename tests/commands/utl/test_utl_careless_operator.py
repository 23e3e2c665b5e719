"""A seeded operator makes the usual mistakes of a recovery, while an application with a login runs."""

import json
import random
import shlex
import signal

import pytest

from etcdpy.client import prefix
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.store import open_store
from etcdpy.server.startup.fence import FENCED_NAME, read_cause
from etcdpy.storage import wal
from tests.commands.utl.outages import keys_in_files
from tests.operations.fencing.hosts import NO_BOOTSTRAP, REPORTED
from tests.operations.join.members import NO_DELAY, Members
from tests.support.application import Application
from tests.support.waiting import eventually

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]

ALREADY_BOOTSTRAPPED = "has already been bootstrapped"
# Runs `etcdpyutl`, and kills it before the rename with the given number.
KILLED = """
import itertools, os, signal, sys
from etcdpy.commands.utl.main import main
numbers = itertools.count()
def audit(event, arguments):
    if event == "os.rename" and next(numbers) == int(sys.argv[1]):
        os.kill(os.getpid(), signal.SIGKILL)
sys.addaudithook(audit)
sys.exit(main(sys.argv[2:]))
"""


class Site(Members):
    """Three members with TLS, authentication and an archive.

    Attributes:
        archived: the timeline of each acknowledged write, by key.
        given_up: the writes that a command has reported as left out.
    """

    def __init__(self, utl):
        self.utl = utl
        self.archive = (utl.directory / "archive").as_uri()
        backup = (f"--backup-url={self.archive}", "--backup-interval=100ms")
        super().__init__(utl.directory, 3, NO_DELAY, "--unsafe-no-fsync", *backup, is_secure=True)
        self.archived = {}
        self.given_up = set()

    def boot(self, *members, flags=()):
        for member in members:
            self.run(member, self.initial(*self.members[:3]), *flags)

    def rejoin(self, member, recovered):
        self.boot(member, flags=[self.join(recovered), *self.credentials])
        self.ready(member)

    def application(self):
        return Application(list(map(self.url, self.members)), **self._settings)

    def timelines(self):
        return Catalog(Archive(open_store(self.archive))).timelines

    def begin_timeline(self, *members, flags=()):
        count = len(self.timelines()) if self.archived else 0
        self.boot(*members, flags=flags)
        self.ready(*members)
        eventually(lambda: self.timelines()[count].bases, 90)

    def write(self, member, count):
        keys = [b"write-%04d" % (len(self.archived) + number) for number in range(count)]
        revisions = [0]
        with self.connect(member) as client:
            for key in keys:
                eventually(lambda key=key: revisions.append(client.put(key, key).header.revision) is None)
        eventually(lambda: self.timelines()[-1].choose().revision >= revisions[-1], 90)
        self.archived |= dict.fromkeys(keys, self.timelines()[-1].id)

    def keys(self, member):
        with self.connect(member, timeout=60) as client:
            return {item.key for item in client.get(prefix("write-"))}

    def recover(self, member, sources, rng):
        """Recover a member and start it. Check that no acknowledged write is left out in silence."""
        own_keys = keys_in_files(self.directory / member.name / "member") & self.archived.keys()
        words = ["recover", *sources, f"--data-dir={member.name}", "--in-place", "-w", "json"]
        words += ["--timeline=latest"] * rng.randrange(2)
        result = self._run_interrupted(member, words, rng)
        if is_undecided := result["chosen"] is None:
            choice = result["recommended"] or rng.choice(list(result["commands"].keys()))
            result = self._run_interrupted(member, shlex.split(result["commands"][choice])[1:], rng)
        self.begin_timeline(member)
        warnings = " ".join(result["warnings"])
        for key in self.archived.keys() - self.keys(member) - self.given_up:
            is_listed = self.archive in sources or (member.name in sources and key in own_keys)
            assert is_undecided or not is_listed, (key, result)
            if key in own_keys:
                assert "ahead of the choice" in warnings, (key, result)
            elif self.archive in sources:
                is_named = self.archived[key] in result["left_out_timelines"][self.archive]
                assert is_named or self.archive in warnings, (key, result)
            else:
                assert "--backup-url is not among the sources" in warnings, (key, result)
            self.given_up.add(key)
        return result

    def _run_interrupted(self, member, words, rng):
        done = self.utl.run_script(KILLED, rng.randrange(30), *words)
        if done.code == -signal.SIGKILL:
            if any((self.directory / member.name).glob("recovery-in-progress*")):
                self.boot(member)
                assert self.ends_with(member, "To finish it, run: etcdpyutl recover") == 1
            done = self.utl.run(*words)
        assert done.output, done.errors
        return json.loads(done.output)

    def check_returning(self, recovered, *members):
        """Start old members. Each stays out or is reported, and a fenced one counts its own writes."""
        empty = [member for member in members if not self.has_data(member)]
        self.boot(*members)
        for member in members:
            eventually(lambda member=member: not member.is_running or REPORTED in self.log(member), 90)
            if member in empty:
                # An empty member stops at the first response, be it of the recovered member or of an old one.
                assert member.process.wait(90) == 1
                assert any(reason in self.log(member) for reason in (NO_BOOTSTRAP, ALREADY_BOOTSTRAPPED))
            else:
                self.wait_for(recovered, REPORTED)
        for member in members:
            self.kill(member)
            files = self.directory / member.name / "member"
            if member not in empty and (files / "wal" / FENCED_NAME).exists():
                stranded = keys_in_files(files) - self.keys(recovered) - self.given_up
                assert len(stranded) <= read_cause(wal.RealFiles(), files / "wal").left_out


@pytest.fixture
def site(utl):
    with Site(utl) as site:
        site.begin_timeline(*site.members)
        site.enable_auth(site.members[0])
        yield site


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(seed, marks=pytest.mark.explore) for seed in range(2, 17))]
)
def test_no_write_is_lost_in_silence_and_no_old_member_serves_unreported(site, seed):
    rng = random.Random(seed)
    survivor, *others = rng.sample(site.members, 3)
    with site.application() as application:
        site.write(survivor, 2)
        with site.connect(survivor) as client:
            client.save_snapshot(site.directory / "snapshot")
        site.write(survivor, 1)
        site.stop_member(survivor)
        application.write()
        site.write(others[0], rng.randint(1, 4))
        for member in others:
            site.kill(member)
        if seed % 2:
            site.begin_timeline(survivor, flags=["--force-new-cluster"])
            application.restart_watch()  # as the manual asks, because the revision has gone back
            site.write(survivor, rng.choice([0, 1, 8]))
        mistakes = [["snapshot"], [survivor.name], [site.archive]]
        attempts = [[survivor.name, site.archive], rng.choice(mistakes)]
        for number, sources in enumerate(rng.sample(attempts, 2), 1):
            rng.choice([site.kill, site.stop_member])(survivor)
            site.recover(survivor, sources, rng)
            application.check()
            assert application.relists == number
            site.write(survivor, rng.randint(1, 3))
        if seed % 3 == 0:  # a colleague, who knows of neither attempt, recovers on another machine
            site.lose_data(survivor)
            (site.directory / survivor.name).mkdir()
            survivor, *others = [*others, survivor]
            site.recover(survivor, [survivor.name, site.archive], rng)
            application.check()
        site.lose_data(*rng.sample(others, rng.randint(0, 2)))
        site.check_returning(survivor, *others)
        site.lose_data(others[0])
        site.rejoin(others[0], survivor)
        application.check()
        assert site.keys(others[0]) >= site.archived.keys() - site.given_up


def test_a_drill_disturbs_nothing_and_the_printed_steps_undo_a_mistaken_recovery(site, utl):
    first, joined, fenced = site.members
    with site.application() as application:
        site.write(first, 1)
        site.stop_member(first)
        site.write(joined, 3)
        # Even at the peer URL of a stopped member, which the others keep dialling, a drill must stop nobody.
        utl.run_ok("recover", first.name, site.archive, "--data-dir=drill")
        site.boot(
            first, flags=[f"--data-dir={site.directory / 'drill'}", "--backup-url=none", *spare_urls(site)]
        )
        site.ready(first)
        site.wait_for(joined, "cluster ID mismatch")
        application.check()
        assert (application.relists, joined.is_running, fenced.is_running) == (0, True, True)
    site.kill(first)
    assert "still running" in utl.run("recover", first.name, f"--data-dir={first.name}", "--in-place").errors
    site.kill(joined)
    site.kill(fenced)
    result = site.recover(first, [first.name], random.Random(0))
    assert len(site.given_up) == 3
    with site.connect(first) as client:
        client.put("recovered", "")
    site.check_returning(first, joined, fenced)
    utl.run_ok("recover", f"--data-dir={joined.name}", "--set-aside")
    site.rejoin(joined, first)

    site.kill(first)
    site.kill(joined)
    words = shlex.split(result["steps_back"][1].partition("run: etcdpyutl")[2])
    for member in (first, joined, fenced):
        utl.run_ok(*words, f"--data-dir={member.name}")
    site.boot(first, joined, fenced)
    site.ready(first, joined, fenced)
    assert site.keys(first) == site.archived.keys()


def spare_urls(site):
    url = site.url(site.extra("spare"))
    return f"--listen-client-urls={url}", f"--advertise-client-urls={url}"
