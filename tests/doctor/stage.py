"""Starts the servers of staged troubles, and runs `etcdpyctl doctor` on them."""

import copy
import datetime
import functools
import itertools
import json
from contextlib import ExitStack
from dataclasses import replace

from etcdpy.client import Client
from etcdpy.testing.ports import free_ports
from tests.doctor.relay import Relay
from tests.support.console import enable_auth
from tests.support.pki import Authority
from tests.support.programs import without_self_maintenance
from tests.support.quorum import MixedCluster
from tests.support.server import Server

DAY = datetime.timedelta(days=1)
# Without syncs, a busy machine causes no slow disk.
CLUSTER = ("--unsafe-no-fsync", "--bcrypt-cost=4")
# A single etcd waits for an election timeout before it serves.
SINGLE = (*CLUSTER, "--election-timeout=100", "--heartbeat-interval=10")
PATIENT = ("--dial-timeout=30s", "--command-timeout=30s")
# For troubles that make doctor wait until its limit.
IMPATIENT = ("--dial-timeout=1s", "--command-timeout=1s")


class RelayedCluster(MixedCluster):
    """A cluster in which a relay is in front of each peer port."""

    def __init__(self, directory, kinds, flags):
        super().__init__(directory, kinds, flags)
        self._listening = dict(zip((one.name for one in self.members), free_ports(len(kinds)), strict=True))
        self.relays = {one.name: Relay(one.peer_port, self._listening[one.name]) for one in self.members}

    def _arguments(self, member):
        listening = f"--listen-peer-urls=http://127.0.0.1:{self._listening[member.name]}"
        return [listening if "--listen-peer" in one else one for one in super()._arguments(member)]


class Shared:
    """Servers of one kind that several troubles use without changing them."""

    def __init__(self, kind, directory, stack: ExitStack):
        self.kind, self.directory, self._stack = kind, directory, stack
        self.authority = Authority(directory / "ca", validity=(-400 * DAY, 400 * DAY))

    def issued(self, first_day, last_day):
        """Return a member's certificate that is valid between two days, counted from now."""
        authority = copy.copy(self.authority)
        authority.validity = (first_day * DAY, last_day * DAY)
        return authority.member(f"until{last_day}")

    @functools.cached_property
    def plain(self):
        """A server without TLS, with the users root and alice."""
        server = self._stack.enter_context(Server(self.kind, self.directory / "plain", SINGLE))
        with Client(server.endpoint) as client:
            enable_auth(client)
        return server

    @functools.cached_property
    def secure(self):
        """A server for 127.0.0.1 that requires a client certificate."""
        server = Server(self.kind, self.directory / "secure")
        own = self.authority.member("secure", ["127.0.0.1"])
        server.use_tls(
            *own.server_flags, f"--trusted-ca-file={self.authority.ca}", "--client-cert-auth", *SINGLE
        )
        return self._stack.enter_context(server)


class Stage:
    """What one trouble starts, until `stack` is closed."""

    def __init__(self, shared, directory, stack: ExitStack, ctl):
        self.shared, self.kind, self.directory, self.stack = shared, shared.kind, directory, stack
        self.ctl = ctl
        self._directories = (directory / str(number) for number in itertools.count())

    def doctor(self, *arguments):
        """Return the report. The first argument is the endpoints."""
        code, output, errors = self.ctl(
            *PATIENT, f"--endpoints={arguments[0]}", *arguments[1:], "doctor", "-wjson"
        )
        assert errors == ""
        report = json.loads(output)
        assert code == ["healthy", "warning", "failing"].index(report["status"])
        return report

    def server(self, *flags, prefix=()):
        """Return a started server. `prefix` is put before its command."""
        kind = without_self_maintenance(self.kind) if "quota" in str(flags) else self.kind
        kind = replace(kind, command=(*prefix, *kind.command))
        usual = [flag for flag in SINGLE if not (prefix and "fsync" in flag)]
        return self.stack.enter_context(Server(kind, next(self._directories), (*usual, *flags)))

    def secure_server(self, identity, *flags):
        """Return the URL of a started server with this certificate."""
        server = Server(self.kind, next(self._directories))
        url = server.use_tls(*identity.server_flags, *SINGLE, *flags)
        self.stack.enter_context(server)
        return url

    def secure_peer_server(self, identity):
        """Return a started server with this certificate on its peer port, and the URL of that."""
        url = f"https://127.0.0.1:{free_ports(1)[0]}"
        names = ("--listen-peer-urls", "--initial-advertise-peer-urls", "--initial-cluster=default")
        flags = (*(f"{name}={url}" for name in names), *self.shared.authority.peer_flags(identity))
        return self.server(*flags), url

    def cluster(self, *flags, kinds=(), relayed=False):
        """Return a cluster that has a leader, by default of three members."""
        kinds, directory = kinds or [self.kind] * 3, next(self._directories)
        cluster = (RelayedCluster if relayed else MixedCluster)(directory, kinds, (*CLUSTER, *flags))
        for relay in cluster.relays.values() if relayed else ():
            self.stack.enter_context(relay)
        self.stack.enter_context(cluster).leader()
        return cluster

    def relay(self, target_port):
        """Return a started relay."""
        return self.stack.enter_context(Relay(free_ports(1)[0], target_port))

    def client(self, member, **settings):
        """Return a client of one server."""
        return self.stack.enter_context(Client(member.endpoint, timeout=30, **settings))


def codes(report):
    """Return the codes of the findings."""
    return {finding["code"] for finding in report["findings"]}


def identity_flags(identity):
    """Return the flags with which a client shows a certificate."""
    return f"--cert={identity.cert}", f"--key={identity.key}"
