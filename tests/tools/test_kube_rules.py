"""The pure parts of `etcdpyctl kube`: keys, values, selection, order, decision and grouping."""

import json
import random

import pytest

from etcdpy.commands.ctl.kube.in_history import metadata_lines
from etcdpy.commands.ctl.kube.request import find_place
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.tools.kube.decision import Live, decide
from etcdpy.tools.kube.deletions import Step, choose_deletion, group_deletions, is_routine, pair_steps
from etcdpy.tools.kube.layout import Layout
from etcdpy.tools.kube.objects import read_object, recognize
from etcdpy.tools.kube.selection import needs_stop, select
from tests.commands.ctl.kube_objects import (
    CLAIM,
    CRD,
    DEPLOYMENT,
    EVENT,
    JOB,
    LEASE,
    POD,
    REPLICA_SET,
    SECRET,
    SERVICE,
    SETTINGS,
    SHOP,
    STATEFUL_SET,
    VOLUME,
    WIDGET,
    Stored,
    crd,
    service,
    volume,
)
from tests.support.tiers import sized

pytestmark = pytest.mark.land

ENDPOINTS = Stored("Endpoints", "shop/web")
ENCRYPTED = SECRET.but(key_name="old")
OTHER_SECRET = Stored("Secret", "other/login", key_name="old")
BARE_POD = Stored("Pod", "shop/debug")
BARE_CLAIM = CLAIM.but(owners=())
FINISHED_JOB = JOB.but(status={1: [{1: "SuccessCriteriaMet", 2: "True"}, {1: "Complete", 2: "True"}]})
ROLE = Stored("ClusterRole", "shop-admin", (SHOP,))
CYCLE = [SETTINGS.but(owners=(SECRET,)), SECRET.but(owners=(SETTINGS,))]
CBOR = (
    b"\xd9\xd9\xf7\xa4DkindFWidgetDspec\x85\xf9\x3e\x00\x38\x63\xf6\x19\x01\x00\xd6AxJapiVersionNexample.com/v1"
    b"Hmetadata\xa3CuidAuQdeletionTimestampAtOownerReferences\x81\xa2cuidaoJcontroller\xf5"
)


def read(objects):
    return [one.read() for one in objects]


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        (b"/registry/namespaces/pods", "namespace/pods"),
        (b"/registry/pods/namespaces/shop", "pod/shop -n namespaces"),
        (b"/registry/services/specs/specs/web", "service/web -n specs"),
        (b"/registry/services/endpoints/shop/web", "endpoints/web -n shop"),
        (b"/registry/minions/a.example.com", "node/a.example.com"),
        (b"/registry/example.com/shop/one", "shop.example.com/one"),
        (b"/registry/example.com/pods/shop/one", "pods.example.com/one -n shop"),
        (b"/registry/futurethings/shop/one", "futurethings/one -n shop"),
        *((b"/registry/" + rest, "None") for rest in (b"", b"health", b"pods//a", b"a/b/c/d", b"pods/\xff")),
        (b"/registry2pods/shop/a", "None"),
    ],
)
def test_a_key_names_its_object(key, expected):
    assert str(Layout().place(key)) == expected


@pytest.mark.parametrize(
    ("words", "key"),
    [
        ("ns Namespace namespaces namespaces.v1.", "namespaces/x"),
        ("deploy Deployment deployments.apps deployment.v1.apps", "deployments/shop/x"),
        ("svc services", "services/specs/shop/x"),
        ("no nodes", "minions/x"),
        ("rc", "controllers/shop/x"),
        ("ing ingresses.networking.k8s.io", "ingress/shop/x"),
        ("netpol networkpolicies", "networkpolicies/shop/x"),
        ("sc", "storageclasses/x"),
        ("apiservice", "apiregistration.k8s.io/apiservices/x"),
        ("crd crds", "apiextensions.k8s.io/customresourcedefinitions/x"),
        ("wd Widget widgets widget.example.com widgets.v1beta1.example.com", "example.com/widgets/shop/x"),
    ],
)
def test_kinds_are_named_as_in_kubectl(words, key):
    for word in words.split():
        assert Layout().key(find_place(word, "x", "shop", [CRD.read()])).decode() == f"/registry/{key}"


def test_an_ambiguous_kind_is_refused():
    with pytest.raises(CommandError, match=r"write widgets.example.com or widgets.example.org"):
        find_place("widget", "x", "shop", read([CRD, crd(name="widgets.example.org")]))


@pytest.mark.parametrize("prefix", [b"/registry/", b"/", b"/kubernetes.io/", b"/clusters/pods/"])
def test_an_object_shows_its_prefix(prefix):
    for one in (SHOP, SERVICE, WIDGET, CRD, POD, ENCRYPTED):
        pair = KeyValue(key=prefix + one.key.encode(), value=one.value)
        assert recognize(pair) == (Layout(prefix), one.read())


def test_other_keys_are_not_taken_for_objects():
    for key, value in [(b"/app/manifest", WIDGET.value), (b"/registry/pods/a/b", b'{"kind": "Pod"}')]:
        assert recognize(KeyValue(key=key, value=value)) is None


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (b"/registry/pods/default/a", b'{"kind": "Po'),
        (b"/registry/pods/default/a", CBOR[:-1]),
        (b"/registry/example.com/widgets/shop/a", b"{"),
        (b"/other/pods/default/a", b'{"apiVersion": "v1", "ki'),
    ],
)
def test_damaged_json_and_cbor_are_unreadable_objects(key, value):
    assert recognize(KeyValue(key=key, value=value))[1].read_error
    assert recognize(KeyValue(key=b"/app/pods/default/a", value=b"{name}")) is None


def test_cbor_is_read():
    found = read_object(WIDGET.read().place, KeyValue(value=CBOR))
    assert (found.kind, found.uid, found.is_terminating) == ("Widget", "u", True)
    assert found.owners == (("", "", "o", True, ""),)


@pytest.mark.release
def test_malformed_values_crash_nothing():
    chance = random.Random(1)
    samples = [(one, one.value) for one in (SERVICE, CLAIM, VOLUME, JOB, LEASE, CRD, ENCRYPTED)]
    cases = [(WIDGET, value) for value in (b"", b"[]", b'{"a":' * 50_000, CBOR[:3] + b"\x81" * 50_000)]
    for odd in (None, 1, 1.5, True, "\ud800\x1b", [], [[]], [None], {}, {"uid": {}, "time": [1], "name": 2}):
        metadata = {"uid": "\ud800", "ownerReferences": odd, "managedFields": odd, "deletionTimestamp": odd}
        changes = {"metadata": odd}, {"kind": odd}, {"metadata": metadata, "spec": {"versions": odd}}
        cases += ((CRD, json.dumps(json.loads(CRD.value) | fields).encode()) for fields in changes)
    for one, value in chance.choices([*samples, (WIDGET, CBOR)], k=sized(2000, 200_000)):
        at = chance.randrange(len(value))
        cases.append((one, value[:at] + chance.randbytes(1) + value[at + chance.choice((0, 1, 1, 1, 999)) :]))
    for one, value in cases:
        key = f"/registry/{one.key}".encode()
        found = read_object(Layout().place(key), KeyValue(value=value))
        decide(found, select(found, [found]), Live())
        assert b"\x1b" not in "".join(metadata_lines(key, value)).encode()


@pytest.mark.parametrize(
    ("root", "expected"),
    [
        (
            SHOP,
            [
                SHOP,
                SECRET,
                DEPLOYMENT,
                ENDPOINTS,
                SERVICE,
                ROLE,
                REPLICA_SET,
                STATEFUL_SET,
                CLAIM,
                POD,
                WIDGET,
            ],
        ),
        (CRD, [CRD, STATEFUL_SET, CLAIM, WIDGET, WIDGET.but(path="shop2/db")]),
        (DEPLOYMENT, [DEPLOYMENT, REPLICA_SET, POD]),
        (SERVICE, [ENDPOINTS, SERVICE]),
        (SECRET, [SECRET]),
    ],
)
def test_selection_and_order(root, expected):
    objects = [SHOP, CRD, WIDGET, STATEFUL_SET, CLAIM, VOLUME, DEPLOYMENT, REPLICA_SET, POD, SERVICE, SECRET]
    objects += ENDPOINTS, ROLE, WIDGET.but(path="shop2/db"), Stored("Node", "shop"), SECRET.but(path="a/shop")
    assert select(root.read(), read(objects)) == select(root.read(), read(objects[::-1])) == read(expected)


def test_only_a_lone_object_needs_no_stop():
    assert not any(needs_stop([one.read()]) for one in (SECRET, ENCRYPTED, WIDGET, CRD))
    assert all(needs_stop([one.read()]) for one in (SHOP, BARE_CLAIM, VOLUME, REPLICA_SET))
    assert needs_stop(read([REPLICA_SET.but(owners=()), POD]))


def decided(root, old, now, **options):
    live = Live({one.place: one for one in read(now)})
    for one in live.objects.values():
        live.encryption_keys.setdefault(one.place.resource, set()).add(one.encryption_key)
    return decide(root.read(), select(root.read(), read(old)), live, **options)


# The old contents of a namespace, the live objects, what is created, and the omissions. "!" marks a failure.
DECISIONS = {
    "silent": ([EVENT, POD, SETTINGS.marked, SECRET.but(owners=(POD,))], [], [], ""),
    "allocation": ([Stored("IPAddress", "10.96.0.5", (SHOP,))], [], [], ""),
    "same uid": ([DEPLOYMENT, REPLICA_SET], [DEPLOYMENT.but(spec={1: 5})], [REPLICA_SET], ""),
    "same bytes": ([ENCRYPTED], [ENCRYPTED], [], ""),
    "other bytes": ([ENCRYPTED], [ENCRYPTED.but(life=2)], [], "name-taken!"),
    "made again by controllers": ([SETTINGS], [SETTINGS.but(life=2)], [], "name-taken"),
    "taken": ([DEPLOYMENT, REPLICA_SET, POD], [DEPLOYMENT.but(life=2)], [], "name-taken owner-missing"),
    "taken claim": ([BARE_CLAIM], [BARE_CLAIM.but(life=2)], [], "name-taken!"),
    "claim of a taken owner": (
        [WIDGET, STATEFUL_SET, CLAIM],
        [CRD, WIDGET.but(life=2)],
        [],
        "name-taken owner-missing! owner-missing",
    ),
    "one owner is enough": ([DEPLOYMENT, SECRET.but(owners=(JOB, DEPLOYMENT))], [], [SECRET, DEPLOYMENT], ""),
    "cycle": (CYCLE, [], CYCLE, ""),
    "encrypted owner": ([ENCRYPTED, CYCLE[0]], [OTHER_SECRET], CYCLE, ""),
    "terminating": ([BARE_CLAIM], [BARE_CLAIM.marked], [], "terminating!"),
    "released volume": ([BARE_CLAIM], [VOLUME], [CLAIM], ""),
    "available volume": ([BARE_CLAIM], [volume(None, phase="Available")], [CLAIM], ""),
    "deleted volume": ([BARE_CLAIM, VOLUME], [], [CLAIM], "volume-deleted!"),
    "owned volume": ([VOLUME.but(owners=(SHOP,))], [], [], "volume-deleted!"),
    "reclaimed volume": ([BARE_CLAIM], [volume(CLAIM, "Delete")], [CLAIM], "volume-deleted!"),
    "taken volume": ([BARE_CLAIM], [volume(CLAIM.but(life=2))], [CLAIM], "volume-taken!"),
    "address": ([SERVICE, ENDPOINTS], [service("a/b", "fd00::5")], [], "address-taken!"),
    "cause first": (
        [SERVICE, SETTINGS.but(owners=(SERVICE,))],
        [SERVICE.but(path="a/b")],
        [],
        "address-taken! owner-missing!",
    ),
    "node port": ([SERVICE], [service("a/b", "10.96.0.6", node_port=30001)], [], "address-taken!"),
    "health port": ([SERVICE], [service("a/b", "10.96.0.6", health_port=30001)], [], "address-taken!"),
    "headless": ([service("shop/web", "None")], [service("a/b", "None")], [SERVICE], ""),
    "would run again": (
        [JOB, BARE_POD, SECRET.but(owners=(JOB,))],
        [],
        [],
        "unfinished-job bare-pod owner-missing",
    ),
    "finished job": ([FINISHED_JOB], [], [JOB], ""),
    "retired key": (
        [ENCRYPTED],
        [OTHER_SECRET.but(key_name="new"), SETTINGS.but(key_name="old")],
        [],
        "encryption-key!",
    ),
    "retired identity": ([SECRET], [OTHER_SECRET], [], "encryption-key!"),
    "key of another resource": ([ENCRYPTED], [SETTINGS.but(key_name="old")], [SECRET], ""),
    "version": ([WIDGET, STATEFUL_SET], [crd("v2")], [], "version-removed! owner-missing!"),
    "scope": ([WIDGET], [crd(scope="Cluster")], [], "version-removed!"),
    "no CRD": ([WIDGET, CRD], [], [], "crd-missing!"),
}


@pytest.mark.parametrize("name", DECISIONS)
def test_decision(name):
    old, now, created, omissions = DECISIONS[name]
    decision = decided(SHOP, old, now)
    assert {one.place for one in decision.create} == {one.place for one in read([SHOP, *created])}
    assert [one.reason + "!" * one.is_failure for one in decision.left_out] == omissions.split()


@pytest.mark.parametrize("name", ["retired key", "retired identity", "version"])
def test_a_flag_overrides_the_checks_of_readability(name):
    assert not decided(SHOP, *DECISIONS[name][:2], allows_unreadable=True).left_out


@pytest.mark.parametrize(
    ("root", "now", "text"),
    [
        (SHOP, [SHOP.but(life=2).marked], "it is still terminating"),
        (SETTINGS, [], "its namespace is gone"),
        (SETTINGS, [SHOP.marked], "its namespace shop is still terminating"),
        (SETTINGS, [SHOP, SETTINGS.but(life=2)], "its name is in use"),
        (WIDGET, [SHOP], "its CRD is gone"),
        (REPLICA_SET, [SHOP, DEPLOYMENT.but(life=2)], "its owner deployment/web is gone"),
        (REPLICA_SET, [SHOP, DEPLOYMENT.marked], "its owner deployment/web is gone"),
        (POD, [SHOP, REPLICA_SET], "its controller makes a new pod"),
        (volume(CLAIM, "Delete"), [], "would reclaim"),
        (volume(CLAIM, "Delete"), [CLAIM], "would delete the disk"),
    ],
)
def test_refusal(root, now, text):
    assert text in decided(root, [], now).refusal.text


@pytest.mark.parametrize(
    "root", [JOB, BARE_POD, ENCRYPTED, VOLUME, volume(CLAIM, "Delete", "Bound"), ENDPOINTS]
)
def test_an_object_returns_by_name(root):
    assert decided(root, [], [SHOP, CLAIM, OTHER_SECRET]).create == [root.read()]


@pytest.mark.parametrize("root", [SHOP, CRD])
def test_a_new_namespace_or_crd_takes_its_contents_back(root):
    decision = decided(root, [WIDGET], [SHOP.but(life=2), CRD.but(life=2)])
    assert (decision.create, decision.left_out) == ([WIDGET.read()], [])


def test_orphans_are_left_alone():
    decision = decided(DEPLOYMENT, [REPLICA_SET], [SHOP, REPLICA_SET.but(owners=())])
    assert (decision.create, "orphaned" in decision.notes[0]) == ([DEPLOYMENT.read()], True)


def test_a_node_port_that_returns_gets_a_note():
    assert "three minutes" in decided(SERVICE, [], [SHOP]).notes[0]
    assert decided(SERVICE, [], [SHOP, SERVICE]).notes == []
    assert decided(service("shop/web", "10.96.0.6"), [], [SHOP]).notes == []


def mark(revision, one):
    return Step(revision, one.read(create_revision=2), is_mark=True)


def gone(revision, one, created=2):
    return Step(revision, one.read(create_revision=created), is_mark=False)


@pytest.mark.parametrize(
    ("steps", "current", "began"),
    [
        ([gone(9, SHOP)], None, 9),
        ([mark(5, SHOP), gone(9, SHOP.marked)], None, 5),
        ([gone(9, SHOP.marked)], None, 0),
        ([mark(5, SHOP), gone(9, SHOP.marked), gone(12, SHOP.marked)], None, 5),
        ([mark(5, SHOP), gone(9, SHOP.marked), mark(11, SHOP), gone(12, SHOP.marked)], None, 11),
        ([gone(5, SHOP), gone(9, SHOP.but(life=2))], SHOP.but(life=3), 9),
        ([gone(5, SHOP), gone(9, SHOP.but(life=2))], SHOP, 5),
    ],
)
def test_the_moment(steps, current, began):
    assert choose_deletion(pair_steps(steps[::-1]), current and current.read()).began == began


@pytest.mark.parametrize(
    ("steps", "rows"),
    [
        (
            [gone(3, SECRET), mark(4, SHOP), gone(5, POD), gone(6, WIDGET), gone(7, SHOP.marked)],
            "Namespace+2 Secret+0",
        ),
        ([gone(5, WIDGET), gone(7, SHOP.marked), gone(10, SECRET, created=9)], "Secret+0 Namespace+1"),
        ([gone(3, POD), gone(4, DEPLOYMENT), gone(5, REPLICA_SET), gone(6, POD.but(life=2))], "Deployment+2"),
        ([mark(3, DEPLOYMENT), gone(4, REPLICA_SET), gone(5, DEPLOYMENT.marked)], "Deployment+1"),
        ([mark(3, CRD), gone(4, WIDGET), gone(5, STATEFUL_SET)], "CustomResourceDefinition+2"),
        ([gone(3, CLAIM), gone(4, volume(CLAIM, "Delete"))], "PersistentVolumeClaim+1"),
        ([gone(3, CRD), gone(4, Stored("APIService", "v1.example.com"))], "CustomResourceDefinition+0"),
        (
            [gone(3, Stored("APIService", "v1.metrics.k8s.io", spec={"service": {"name": "m"}}))],
            "APIService+0",
        ),
        ([gone(3, SERVICE), gone(4, ENDPOINTS)], "Service+1"),
        ([gone(3, one) for one in CYCLE], "Secret+1"),
        ([gone(3, EVENT), gone(4, LEASE), gone(5, FINISHED_JOB), gone(6, BARE_POD)], "Pod+0"),
    ],
)
def test_grouping(steps, rows):
    groups = [one for one in group_deletions(pair_steps(steps)) if not is_routine(one.cause.subject)]
    assert [f"{one.cause.subject.kind}+{len(one.others)}" for one in groups] == rows.split()
