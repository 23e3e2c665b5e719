"""What the chart renders and refuses without an API server."""

import base64
import re
import shutil
from types import SimpleNamespace

import pytest
import yaml
from cryptography import x509

import etcdpy
from deploy.restore.recover import make_job
from etcdpy.api.rpc.http.web_pages import WebPages
from etcdpy.config.sources import load
from tests.deploy.alert_rules import METRIC, alerts, promtool
from tests.deploy.chart import (
    ALL_VALUES,
    CHART,
    IMAGE,
    HelmFailed,
    container_of,
    helm,
    only,
    pod_of,
    render,
)
from tests.deploy.generate import chart_files, plain_manifests
from tests.deploy.manifests import environment, parse_objects, valid_config

pytestmark = pytest.mark.land


@pytest.mark.release
def test_lint_passes():
    helm("lint", "--strict", CHART)
    helm("lint", "--strict", CHART, IMAGE, ALL_VALUES)


def test_generated_files_are_current():
    for path, text in (chart_files() | plain_manifests()).items():
        assert path.read_text() == text, "run `python -m tests.deploy.generate`"


def test_readiness_waits_for_the_peers_and_not_for_a_time():
    """With `minReadySeconds`, the controller of Kubernetes 1.37 stops all old pods that are not that old."""
    rendered = render()
    assert "minReadySeconds" not in only(rendered, "StatefulSet")["spec"]
    probe = container_of(rendered)["readinessProbe"]
    assert probe["httpGet"]["path"] == "/readyz?rollout"
    assert "initialDelaySeconds" not in probe


def test_defaults_are_three_members_that_compact():
    rendered = render()
    config = valid_config([], environment(container_of(rendered), "etcd-2"))
    assert (len(config.join), config.auto_compaction_retention, config.client_cert_auth) == (3, "1h", True)
    assert container_of(rendered)["image"] == f"etcdpy:{etcdpy.__version__}"
    assert f"$IMAGE:{etcdpy.__version__}" in (CHART.parent / "README.md").read_text()
    assert "Job" not in {kind for kind, _ in rendered}


@pytest.mark.release
@pytest.mark.parametrize(
    ("image", "expected"),
    [
        ({"repository": "host:5000/a", "tag": 20270101}, "host:5000/a:20270101"),
        ({"repository": "a:b"}, "a:b"),
        ({"repository": "a", "digest": "sha256:0f"}, "a@sha256:0f"),
    ],
)
def test_image_is_named(image, expected):
    assert container_of(render(image=image))["image"] == expected


@pytest.mark.release
@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("replicas=3", "replicas.* not allowed"),
        ("tls.certManager.enable=true", "enable.* not allowed"),
        ("podSecurityContext.fsgroup=1", "fsgroup"),
        ("topologySpreadConstraints[0].minDomain=3", "minDomain"),
        ("replicaCount=4", "replicaCount.* one of.* 1, 3, 5"),
        ("replicaCount=5", "replicaCount is 5, but confirmedMembers is 3"),
        ("confirmedMembers=0", "cannot notice a resize"),
        ("tls.renderOnce=false", "another CA each time"),
        ("image.repository=", "build and push"),
        ("settings.ETCD_QUOTA_BYTES=1", "ETCD_QUOTA_BYTES is unknown"),
        ("settings.ETCD_FORCE_NEW_CLUSTER=true", "cluster of its own"),
        ("compaction.mode=revision", "number of revisions"),
        ("backup.url=file:///var/lib/etcd/backup", "set backup.existingClaim"),
        ("tls.existingSecret=a,tls.certManager.enabled=true", "only one of"),
        ("prometheusRule.enabled=true", "needs podMonitor"),
        ("podLabels.app=a", "the chart sets that label"),
        ("commonLabels.app=a", "the chart sets that label"),
        ("service.type=ExternalName", "service.type"),
        ("tls.existingSecret=a,tls.extraHosts={b}", "cannot change the certificate"),
        ("extraVolumes[0].name=data", "name is in use"),
        ("extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/a", "extraVolumes does not"),
        ("extraVolumeMounts[0].name=data,extraVolumeMounts[0].mountPath=/etc/etcd/", "path is in use"),
    ],
)
def test_bad_value_is_refused(values, message):
    with pytest.raises(HelmFailed, match=message):
        render(f"--set={values}")


def test_no_variable_of_the_chart_can_be_set_again():
    reserved = re.findall(r'(?m)^  "([^"]+)" "', (CHART / "templates/_checks.tpl").read_text())
    for name in environment(container_of(render(ALL_VALUES)), "etcd-0"):
        assert not name.startswith("ETCD_") or re.fullmatch(f"ETCD_({'|'.join(reserved)})", name)


@pytest.mark.release
@pytest.mark.parametrize("cors", [None, "https://console.example:443", "*"])
@pytest.mark.parametrize("has_tls", [False, True])
def test_websocket_clients_may_send_the_names_of_the_services_as_their_origin(has_tls, cors):
    rendered = render(namespace="ns", tls={"client": has_tls}, settings={"ETCD_CORS": cors})
    pages = WebPages(load([], environment(container_of(rendered), "etcd-1"), []))

    def is_allowed(origin, host):
        request = SimpleNamespace(method="POST", headers={"origin": origin}, host=host, is_secure=has_tls)
        return pages.check(request) is None

    for name in ("etcd-client", "etcd", "etcd-1.etcd"):
        for domain in ("", ".ns", ".ns.svc", ".ns.svc.cluster.local"):
            host = f"{name}{domain}:2379"
            assert is_allowed(f"{'https' if has_tls else 'http'}://{host}", host), host
    assert is_allowed("https://console.example", "etcd-client:2379") is (cors is not None)
    assert is_allowed("https://other.example", "etcd-client:2379") is (cors == "*")


def test_values_stay_text():
    text = "a\"b'\\n: #\n---\nkind: Pod\n{{ .Release }} $(ETCD_NAME) $$ é\t\n"
    settings = {"ETCD_CORS": text, "ETCD_QUOTA_BACKEND_BYTES": 8589934592, "ETCD_PRE_VOTE": False}
    rendered = render(settings=settings, podAnnotations={"a": text, "on": True})
    variables = environment(container_of(rendered), "etcd-0")
    assert [variables[name] for name in settings] == [text, "8589934592", "false"]
    metadata = only(rendered, "StatefulSet")["spec"]["template"]["metadata"]
    assert metadata["annotations"].items() >= {"a": text, "on": "true"}.items()


@pytest.mark.release
@pytest.mark.parametrize(
    ("release", "name"),
    [
        ("true", "true-etcdpy"),
        ("1.5", "etcd-1-5-etcdpy-2f74ea"),
        ("a" * 53, "a" * 45 + "-cffd29"),
    ],
)
def test_names_are_valid_and_never_change(release, name):
    rendered = render(ALL_VALUES, release=release, namespace="007")
    assert only(rendered, "StatefulSet")["metadata"]["name"] == name
    for (kind, own_name), one in rendered.items():
        assert own_name.startswith(name), kind
        assert one["metadata"]["namespace"] == "007"


@pytest.mark.release
def test_rendering_is_repeatable_unless_its_secrets_are_immutable():
    assert render(ALL_VALUES) == render(ALL_VALUES)
    first, second = render(), render()
    assert [first[key].get("immutable") for key in first if first[key] != second[key]] == [True] * 4


def test_certificates_come_from_a_secret_or_an_issuer():
    rendered = render(tls={"existingSecret": "123"})
    assert pod_of(rendered)["volumes"][0]["secret"]["secretName"] == "123"
    assert {kind for kind, _ in rendered}.isdisjoint({"Secret", "Certificate"})
    issuer = {"name": "company", "kind": "ClusterIssuer"}
    rendered = render(tls={"client": False, "certManager": {"enabled": True, "issuerRef": issuer}})
    assert only(rendered, "Certificate")["spec"]["issuerRef"] == issuer


def test_certificates_have_the_usual_names_and_one_stands_for_no_user():
    extra = ["db.example.test", "192.0.2.1"]
    generated = render(tls={"extraHosts": extra})
    member, app = (
        x509.load_pem_x509_certificate(base64.b64decode(generated["Secret", name]["data"]["tls.crt"]))
        for name in ("etcd-member", "etcd-app-cert")
    )
    hosts = {
        str(name.value)
        for name in member.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    }
    assert {
        *extra,
        "localhost",
        "127.0.0.1",
        "etcd-client",
        "etcd.etcd",
        "etcd.etcd.svc.cluster.local",
    } < hosts
    assert not list(app.subject)

    requested = render(tls={"extraHosts": extra, "certManager": {"enabled": True}})
    spec = requested["Certificate", "etcd-member"]["spec"]
    assert spec["ipAddresses"] == ["127.0.0.1", "::1", "192.0.2.1"]
    assert {*spec["dnsNames"], *spec["ipAddresses"]} == hosts
    assert "commonName" not in requested["Certificate", "etcd-app-cert"]["spec"]


@pytest.mark.parametrize("is_wanted", [False, True])
def test_outside_issuer_gets_further_requests_only_on_demand(is_wanted):
    manager = {"enabled": True, "issuerRef": {"name": "company"}, "appCertificate": is_wanted}
    rendered = render(tls={"certManager": manager, "extraHosts": ["127.0.0.1"] * is_wanted})
    spec = rendered["Certificate", "etcd-member"]["spec"]
    assert len(spec["dnsNames"]) == 4
    assert ("ipAddresses" in spec) == (("Certificate", "etcd-app-cert") in rendered) == is_wanted


def test_etcdctl_asks_its_own_pod_but_the_start_script_asks_the_service():
    container = container_of(render())
    assert environment(container, "etcd-1")["ETCDCTL_ENDPOINTS"] == "https://etcd-1.etcd.etcd.svc:2379"
    assert "=https://etcd-client.etcd.svc:2379 etcdctl member list" in container["command"][-1]


@pytest.mark.parametrize(("flags", "empty_dir"), [([], {}), ([ALL_VALUES], {"medium": "Memory"})])
def test_pod_has_one_tmp(flags, empty_dir):
    rendered = render(*flags)
    (name,) = [
        mount["name"] for mount in container_of(rendered)["volumeMounts"] if mount["mountPath"] == "/tmp"
    ]
    assert {"name": name, "emptyDir": empty_dir} in pod_of(rendered)["volumes"]


def test_labels_and_the_service_change_nothing_immutable():
    rendered = render(ALL_VALUES)
    spec = only(rendered, "StatefulSet")["spec"]
    assert {found["metadata"]["labels"]["cost"] for found in [*rendered.values(), spec["template"]]} == {"12"}
    assert "cost" not in str([spec["selector"], spec["volumeClaimTemplates"]])
    service = rendered["Service", "etcd-client"]
    assert (service["spec"]["type"], service["metadata"]["annotations"]) == (
        "LoadBalancer",
        {"internal": "true"},
    )


def test_values_that_0_6_0_lacks_are_optional():
    values = dict.fromkeys(["service", "commonLabels", "extraVolumes", "extraVolumeMounts"])
    tls = {"extraHosts": None, "certManager": {"enabled": True, "appCertificate": None}}
    assert render(tls=tls, **values) == render(tls={"certManager": {"enabled": True}})


@pytest.mark.parametrize("reads_backup", [False, True])
def test_job_of_the_script_has_one_members_claim_and_is_behind_no_service(reads_backup):
    step = {"step": "build", "words": ["--without=archive"] * (not reads_backup)}
    pod = make_job(only(render(ALL_VALUES), "StatefulSet"), "etcd-1", step)["spec"]["template"]
    claims = filter(None, (volume.get("persistentVolumeClaim") for volume in pod["spec"]["volumes"]))
    assert [claim["claimName"] for claim in claims] == ["archive"] * reads_backup + ["data-etcd-1"]
    assert "app" not in pod["metadata"]["labels"]


def test_parent_chart_can_have_two_clusters(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/etcdpy")
    used = [{"name": "etcdpy", "version": "*", "alias": one, "condition": f"{one}.enabled"} for one in "ab"]
    parent = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": used}
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))
    values = {
        "enabled": True,
        "image": {"repository": "x"},
        "confirmedMembers": 3,
        "tls": {"renderOnce": True},
    }
    (tmp_path / "values.yaml").write_text(yaml.safe_dump({"global": {"x": 1}, "a": values, "b": values}))
    rendered = parse_objects(helm("template", "etcd", tmp_path))
    assert {name for kind, name in rendered if kind == "StatefulSet"} == {"etcd-a", "etcd-b"}


def test_policy_without_clients_admits_only_members():
    policy = only(render(networkPolicy={"enabled": True, "clients": [], "monitors": []}), "NetworkPolicy")
    assert [rule["from"] for rule in policy["spec"]["ingress"]] == [
        [{"podSelector": policy["spec"]["podSelector"]}]
    ]


def test_alerts_select_only_their_release(tmp_path):
    rendered = render(ALL_VALUES)
    job = only(rendered, "PodMonitor")["spec"]["podMetricsEndpoints"][0]["relabelings"][0]["replacement"]
    spec = only(rendered, "PrometheusRule")["spec"]
    for rule, original in zip(
        [one for group in spec["groups"] for one in group["rules"]], alerts(), strict=True
    ):
        assert rule["annotations"] == original["annotations"]
        assert "etcd.*" not in rule["expr"]
        assert not METRIC.search(re.sub(rf'\w+{{job="{job}"', "", rule["expr"]))
    (tmp_path / "rules.yml").write_text(yaml.safe_dump(spec))
    promtool("check", "rules", tmp_path / "rules.yml")


def test_a_job_creates_the_folder_of_the_archive_and_no_member_does():
    rendered = render(backup={"url": "file:///backup/of%20us", "existingClaim": "archive"})
    assert container_of(rendered, "Job")["command"] == ["mkdir", "-p", "-m", "700", "/backup/of us"]
    assert pod_of(rendered, "Job")["securityContext"] == pod_of(rendered)["securityContext"]
    assert "mkdir" not in str(container_of(rendered)["command"])
