"""The commands of the chart's page."""

import json
import re

import pytest

import etcdpy
from tests.manual.page import ROOT
from tests.node.rig import ETCDCTL, KUBECTL, STATUS, blocks
from tests.support.releases import PREVIOUS_RELEASE, PREVIOUS_VERSION

pytestmark = [pytest.mark.explore, pytest.mark.timeout(2400), pytest.mark.usefixtures("namespace")]
PAGE = "deploy/helm/README.md"
_, INSTALL = blocks(PAGE, "Install")
PUT, FETCH, LOG_IN = blocks(PAGE, "Connect")
SAVE, UPGRADE = blocks(PAGE, "Upgrade")
DOCTOR, RECOVER = blocks(PAGE, "Disaster recovery")
GO_BACK = f"{RECOVER.strip()} --go-back"
ARCHIVE = f"{KUBECTL} exec etcd-0 -- etcdctl --user=root:secret backup now"
AUTH = "auth.existingSecret=root"
NO_POD_IS_READY = f"! {KUBECTL} get pods | grep 1/1"


def install(node, values, directory="."):
    node.paste(f"{KUBECTL} create secret generic root --from-literal=password=secret")
    notes = node.paste(f"cd {directory} && " + INSTALL.replace(" &&", f" --set {values} &&"))
    node.fetch_root_certificate()
    node.repeat(f"{ETCDCTL} put greeting hello")
    return notes


def create(node, kind, name, **spec):
    body = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    node.paste(f"echo '{json.dumps(body)}' | {KUBECTL} create -f-")


def kill_at(node, command, line):
    """Run a command until it has printed a line."""
    node.paste(f"coproc {{ exec {command}; }}; grep -m1 '{line}' <&$COPROC && kill -9 $COPROC_PID")


def read_header(node):
    """Return the header of a response, after checking that all pods are voters of one cluster."""
    node.repeat(f"{ETCDCTL} endpoint status --cluster -w json >/files/status")
    headers = [member["Status"]["header"] for member in json.loads((node.files / "status").read_text())]
    assert [header["cluster_id"] for header in headers] == [headers[0]["cluster_id"]] * 3
    return max(headers, key=lambda header: header["revision"])


def test_upgrade_from_the_previous_release_loses_no_write_and_lets_clients_connect(node):
    old = node.check_out(PREVIOUS_RELEASE)
    node.control("wheels", str(node.files / PREVIOUS_RELEASE))
    node.paste("/node.sh builder")
    node.paste(f"docker build -q --network=host --build-arg=ETCDPY_PURE=1 -t $IMAGE:{PREVIOUS_VERSION} {old}")
    node.paste(f"docker push -q $IMAGE:{PREVIOUS_VERSION}")
    install(node, f"{AUTH},global.storageClass=missing", old)
    kept = f"{KUBECTL} get secret etcd-ca etcd-client -o jsonpath='{{..data}}' | sha256sum"
    secrets = node.paste(kept)
    pods = node.pod_uids()
    node.paste(SAVE.replace("etcdpyctl ", "etcdpyctl --user=root:secret ") + "test -s ~/before-upgrade.db")
    assert node.paste("stat -c %a ~/before-upgrade.db").strip() == "600"
    with node.writing():
        notes = node.paste(f"TAG={etcdpy.__version__}\n{UPGRADE}")
    assert node.pod_uids().isdisjoint(pods)
    assert node.paste(kept) == secrets
    assert "ignores global.storageClass. It uses persistence.storageClass" in notes
    assert node.paste("".join(dict.fromkeys(re.findall(r"  kubectl .*\n", notes)))).count(", started, ") == 3
    node.paste(f"{KUBECTL} exec etcd-0 -- etcdctl --user=root:secret snapshot save /tmp/snapshot.db")
    node.paste(ETCDCTL.replace("etcd-client.etcd.svc", "etcd.etcd.svc.cluster.local") + " get greeting")
    check_restricted_user(node)

    node.lose_volumes(1, 2)
    node.repeat(NO_POD_IS_READY)
    assert "no-quorum" in node.paste(DOCTOR, 2)


def check_restricted_user(node):
    for words in (
        "user add app:pw",
        "role add app",
        "role grant-permission app read greeting",
        "user grant-role app app",
    ):
        node.paste(f"{ETCDCTL} {words}")
    node.paste(FETCH)

    output = forwarded(node, f"PASSWORD=pw\n{LOG_IN}")
    assert "hello" in output
    (token,) = re.findall(r'"token": ?"([^"]+)', output)
    curl = """curl -sS --cacert ca.crt --cert tls.crt --key tls.key -d '{"key": "Z3JlZXRpbmc="}'"""
    url = "https://etcd-client.etcd.svc:2379/v3/kv"
    assert "aGVsbG8=" in node.paste(f"{curl} -H 'Authorization: {token}' {url}/range")
    assert "permission denied" in node.paste(f"{curl} -H 'Authorization: {token}' {url}/put")
    assert "user name is empty" in node.paste(f"{curl} {url}/range")
    node.paste(f"! {curl} https://etcd-0.etcd.etcd.svc:2380/version")


def forwarded(node, commands):
    # The control plane's own member has the port 2379.
    start = f"coproc {{ exec {KUBECTL} port-forward service/etcd-client 12379:2379; }}\n"
    start += 'trap "kill $COPROC_PID" EXIT; read <&$COPROC\n'
    return node.paste(start + commands.replace(":2379", ":12379"))


def test_lost_password_of_root_is_reset_with_the_certificate(node):
    page = (ROOT / "docs/operate/root-password.md").read_text()
    create_password, reset, *_ = re.findall(r"```sh\n([^`]+)", page)
    (export,) = re.findall(r"Helm chart .*`(export [^`]+)`", page)
    etcdpyctl = (
        "etcdpyctl() { docker run --rm --interactive --network=host --volume=$PWD:/work --workdir=/work "
        f'--env-file=<(env | grep ETCDCTL_) --entrypoint=etcdpyctl $IMAGE:{etcdpy.__version__} "$@"; }}'
    )
    install(node, AUTH)
    node.paste(f"rm -f new.password; {create_password}")
    node.paste(FETCH.replace("etcd-app-cert", "etcd-client"))
    forwarded(node, f"{etcdpyctl}\n{export}\n{reset}")
    log_in = f"{KUBECTL} exec etcd-0 -- etcdctl get greeting --user=root:"
    assert "hello" in node.paste(f"{log_in}$(cat new.password)")
    assert "authentication failed" in node.paste(f"! {log_in}secret")

    # With the new password in the Secret, a pod can still replace its member.
    secret = "create secret generic root --from-file=password=new.password --dry-run=client -o yaml"
    node.paste(f"{KUBECTL} {secret} | {KUBECTL} replace -f-")
    node.lose_volumes(1)
    node.repeat(f"{KUBECTL} wait --for=condition=Ready pod/etcd-1 --timeout=5m")


def test_release_is_resized_renewed_and_deleted(node):
    (resize,) = blocks(PAGE, "Resize")
    volume = "extraVolumes[0].name=a,extraVolumes[0].secret.secretName=root"
    mount = "extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/a"
    install(node, f"replicaCount=1,service.type=NodePort,commonLabels.team=7,{volume},{mount}")
    node.paste(PUT)
    assert node.paste(f"{KUBECTL} exec etcd-0 -- cat /a/password") == "secret"
    with node.writing():
        node.paste(f"NEW=3\n{resize}")
        served = (
            "openssl s_client -connect etcd-2.etcd.etcd.svc:2379 2>/dev/null | openssl x509 -noout -serial"
        )
        node.repeat(f"{served} >serial")
        pods = node.pod_uids()
        node.paste(*blocks(PAGE, "Renew certificates"))
        node.repeat(f"{served} | grep -vf serial")
        assert node.pod_uids() == pods
        members = node.paste(f"{ETCDCTL} member list")
        assert members.count(", false\n") == 3
        for pod in ("etcd-2", "etcd-1"):
            (member,) = re.findall(rf"(\w+), started, {pod},", members)
            node.repeat(f"{KUBECTL} exec etcd-0 -- etcdctl member remove {member}")
            node.paste(f"{KUBECTL} wait --for=condition=Ready=false pod/{pod} --timeout=5m")
        node.paste(f"NEW=1\n{resize}")
    node.paste(*blocks(PAGE, "Uninstall"))
    assert "etcd" not in node.paste(f"{KUBECTL} get pvc,secret,configmap -o name")


def test_data_returns_after_two_lost_volumes_after_all_and_at_an_earlier_time(node):
    size = {"requests": {"storage": "1Gi"}}
    create(node, "PersistentVolumeClaim", "archive", accessModes=["ReadWriteMany"], resources=size)
    install(node, f"{AUTH},backup.url=none,backup.existingClaim=archive")
    node.paste("URL=file:///backup\n" + blocks(PAGE, "Turn on the backup")[0])
    assert "a pod is ready" in node.paste(RECOVER, 1)

    with node.writing() as writer:
        lose_two_volumes_and_go_back(node, writer)
        lose_all_volumes_and_go_back(node, writer)
        take_an_earlier_time_and_go_back(node, writer)
    node.paste(*blocks(PAGE, "Renew certificates"))  # the scaling has left no conflict for Helm


def lose_two_volumes_and_go_back(node, writer):
    node.lose_volumes(0, 1)
    node.repeat(NO_POD_IS_READY)
    node.paste(RECOVER)
    writer.wait_for_write()
    writer.check()
    recovered = read_header(node)
    (flags,) = re.findall(r"no quorum. To serve it, pass (.*)\.", node.paste(GO_BACK))
    node.paste(f"{RECOVER.strip()} {flags}")
    assert read_header(node)["revision"] > recovered["revision"]
    writer.kept_until[recovered["cluster_id"]] = 0
    writer.check()


def lose_all_volumes_and_go_back(node, writer):
    writer.wait_for_write()
    archived = read_header(node)
    node.repeat(ARCHIVE)
    node.lose_volumes(0, 1, 2)
    node.repeat(NO_POD_IS_READY)
    node.repeat(f"{KUBECTL} logs -l app=etcd | grep 'recover.py -n etcd etcd'")
    node.paste(RECOVER)
    writer.kept_until[archived["cluster_id"]] = archived["revision"]
    writer.check()
    assert "no member has data of an earlier cluster" in node.paste(GO_BACK, 1)
    node.paste(f"{KUBECTL} scale statefulset etcd --replicas=3 && {STATUS}")
    writer.check()


def take_an_earlier_time_and_go_back(node, writer):
    original = read_header(node)
    node.repeat(ARCHIVE)
    moment = node.paste("sleep 2; date -u +%FT%TZ; sleep 2").strip()
    node.paste(f"{ETCDCTL} del greeting")
    node.repeat(ARCHIVE)
    node.paste(f"{RECOVER.strip()} --time={moment}")
    restored = read_header(node)
    assert "hello" in node.paste(f"{ETCDCTL} get greeting")
    writer.kept_until[original["cluster_id"]] = original["revision"]
    writer.check()

    for line in ("Stopping", "etcd-1:", "old data of etcd-0", "old data of etcd-1", "old data of etcd-2"):
        kill_at(node, GO_BACK, line)
    node.paste(GO_BACK)
    assert read_header(node)["cluster_id"] == original["cluster_id"]
    assert not node.paste(f"{ETCDCTL} get greeting")
    del writer.kept_until[original["cluster_id"]]
    writer.kept_until[restored["cluster_id"]] = 0


def test_snapshot_of_etcd_is_moved_in_despite_interruptions(node):
    (move,) = blocks(PAGE, "Move from Bitnami's chart")
    install(node, AUTH)
    node.paste("""unshare --net bash -ec '
        ip link set lo up
        etcd --data-dir=$(mktemp -d) &>/dev/null &
        trap "kill $!" EXIT
        etcdctl --dial-timeout=30s --command-timeout=30s put greeting moved
        for words in "user add root:secret" "user add app:pw" "auth enable"; do etcdctl $words; done
        etcdctl --user=root:secret snapshot save old.db'""")

    output = node.paste(f"kubectl cordon node1; {move.strip()} --timeout=40; kubectl uncordon node1")
    assert "were unschedulable" in output
    assert "has not started" in output
    node.paste("head -c 5000 old.db >short.db")
    assert "has built nothing" in node.paste(move.replace("old.db", "short.db"), 1)

    moving = ("Setting the data of etcd-1", "Setting the data of etcd-2", "Building", "Built")
    for line in ("Stopping", "etcd-1:", *moving, "Starting"):
        kill_at(node, move.strip(), line)
        if line in moving:
            assert "during a recovery" in node.paste(
                "helm upgrade etcd deploy/helm/etcdpy -n etcd --reset-then-reuse-values", 1
            )
    node.paste(move)
    header = read_header(node)
    assert "already finished" in node.paste(move, 1)
    assert read_header(node)["cluster_id"] == header["cluster_id"]
    assert "moved" in node.paste(f"{ETCDCTL} get greeting")
    assert node.paste(f"{ETCDCTL} user list").split() == ["app", "root"]
    for number in range(3):
        copies = node.paste(f"{KUBECTL} exec etcd-{number} -- ls /var/lib/etcd /var/lib/etcd/data")
        assert ".before-" in copies
    node.paste(STATUS)
    node.paste(GO_BACK)
    assert "hello" in node.paste(f"{ETCDCTL} get greeting")
