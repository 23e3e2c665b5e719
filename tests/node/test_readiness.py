"""Pods are ready as soon as that is safe. `pytest -s` prints the measured delays."""

import itertools
from datetime import datetime

import pytest

from tests.node.rig import ETCDCTL, KUBECTL, STATUS, blocks, delete_pods

pytestmark = [pytest.mark.explore, pytest.mark.timeout(2400), pytest.mark.usefixtures("namespace")]
_, INSTALL = blocks("deploy/helm/README.md", "Install")
UPGRADE = (
    "helm upgrade etcd deploy/helm/etcdpy -n etcd --reset-then-reuse-values --set podLabels.run=$RANDOM && "
    f"{STATUS}"
)
KILL_ALL = (
    f"for id in $({KUBECTL} get pods -o jsonpath='{{.items[*].status.containerStatuses[0].containerID}}'); "
    "do ctr -n k8s.io tasks kill --signal=KILL ${id#*//}; done && "
    f"{KUBECTL} wait --for=jsonpath='{{.status.containerStatuses[0].restartCount}}'=1 pods --all --timeout=5m"
)
DELETE_ALL = delete_pods("--all")
QUORUM_IS_READY = f"until [ $({KUBECTL} get pods | grep -c 1/1) -ge 2 ]; do sleep 0.5; done"
WATCH = f"{KUBECTL} get --watch --no-headers -o custom-columns="
WATCH_ENDPOINTS = (
    f"{WATCH}'A:.endpoints[*].conditions.ready' endpointslices -l kubernetes.io/service-name=etcd-client"
)
WATCH_PODS = (
    f"{WATCH}A:.metadata.name,B:.metadata.deletionTimestamp,C:.status.containerStatuses[0].ready pods"
)
WRITE = f"while sleep 0.3; do {ETCDCTL} --dial-timeout=1s --command-timeout=1s put key value 2>&1; done"
# A lost quorum lasts until DNS records expire, for up to 30 s. A stopping pod costs an attempt or two.
FAILED_WRITES_MAX = 5


def observe(node, commands, *observers):
    """Run commands, and return for each observer the time and the words of each line that it printed."""
    script = "set -m; trap 'for job in $(jobs -p); do kill -- -$job; done' EXIT\n"
    for number, observer in enumerate(observers):
        script += (
            f'{observer} | while read -r line; do echo "$EPOCHREALTIME $line"; done >/files/{number} &\n'
        )
    node.paste(script + commands)
    outputs = [(node.files / str(number)).read_text().splitlines() for number in range(len(observers))]
    return [[(float(at), words) for at, *words in map(str.split, lines)] for lines in outputs]


def start_quorum(node, commands):
    """Run commands after which all members start, and print how long the Service has lagged behind them."""
    (endpoints,) = observe(node, f"{commands.strip()} && {QUORUM_IS_READY}", WATCH_ENDPOINTS)
    logs = node.paste(f"{KUBECTL} logs -l app=etcd --tail=-1 --timestamps | grep 'leader changed.*LEADER'")
    elected_at = min(datetime.fromisoformat(line.split()[0]).timestamp() for line in logs.splitlines())
    ready_at = next(at for at, (conditions,) in endpoints if at > elected_at and "true" in conditions)
    print(f"\nan endpoint {ready_at - elected_at:.1f} s after the quorum: {commands[:40]}")  # noqa: T201


def count_stopped(events):
    """Return the most pods at one time that were deleted, and whose successor was not yet ready."""
    stopped = set()
    most = 0
    for _, (name, deleted_at, is_ready) in events:
        if deleted_at != "<none>":
            stopped.add(name)
        elif is_ready == "true":
            stopped.discard(name)
        most = max(most, len(stopped))
    return most


def test_rolling_restart_keeps_the_quorum(node):
    start_quorum(node, INSTALL)
    node.fetch_root_certificate()
    node.repeat(f"{ETCDCTL} put key value")
    before = node.pod_uids()
    pods, output = observe(node, UPGRADE, WATCH_PODS, WRITE)
    assert node.pod_uids().isdisjoint(before)
    assert count_stopped(pods) == 1

    writes = [(at, words == ["OK"]) for at, words in output if words[0] in ("OK", "Error:")]
    failures = [len(list(run)) for is_ok, run in itertools.groupby(ok for _, ok in writes) if not is_ok]
    pause_s = max(end - start for start, end in itertools.pairwise(at for at, is_ok in writes if is_ok))
    print(f"{len(writes)} writes, failures in a row: {failures}, longest pause: {pause_s:.1f} s")  # noqa: T201
    assert max(failures, default=0) <= FAILED_WRITES_MAX


@pytest.mark.parametrize("restart", [KILL_ALL, DELETE_ALL], ids=["killed", "deleted"])
def test_upgrade_just_after_a_restart_of_all_pods_stops_one(node, restart):
    node.paste(INSTALL)
    start_quorum(node, restart)
    (pods,) = observe(node, UPGRADE, WATCH_PODS)
    assert count_stopped(pods) == 1
