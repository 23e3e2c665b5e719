"""Prometheus accepts the alerts and the dashboard's queries, and members export the metrics that they use."""

import json
import re
from typing import TYPE_CHECKING

import pytest
import yaml

from etcdpy.proto import rpc_pb2 as pb
from tests.deploy.alert_rules import METRIC, alerts, promtool
from tests.deploy.manifests import DEPLOY
from tests.support.client import Client
from tests.support.forking import ForkingCluster
from tests.support.programs import etcdpy_command
from tests.support.scrape import scrape
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land


def alert_queries() -> list[str]:
    return [rule["expr"] for rule in alerts()]


def panels() -> list[dict]:
    return json.loads((DEPLOY / "grafana/dashboard.json").read_text())["panels"]


def dashboard_queries() -> list[str]:
    return [target["expr"] for panel in panels() for target in panel.get("targets", [])]


def test_each_alert_links_to_its_remedy() -> None:
    page = "docs/operate/alerts.md"
    remedies = re.findall(r"(?m)^### (\w+)\n\n[^#]", (DEPLOY.parent / page).read_text())
    links = {rule["alert"]: rule["annotations"]["runbook_url"] for rule in alerts()}
    assert links.keys() == set(remedies)
    for name, link in links.items():
        assert link == f"{page}#{name.lower()}"


@pytest.mark.release
def test_alerts_fire_as_described() -> None:
    promtool("check", "config", "prometheus.yml")
    promtool("test", "rules", "alerts_test.yml")


def test_dashboard_has_valid_queries(tmp_path: Path) -> None:
    queries = [query.replace("$__rate_interval", "5m") for query in dashboard_queries()]
    rules = [{"record": f"query:{number}", "expr": query} for number, query in enumerate(queries)]
    file = tmp_path / "rules.yml"
    file.write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", file)


def test_stat_panels_show_only_the_present() -> None:
    """For a range query, Grafana shows the last value of each series in the range, also of past leaders."""
    targets = [target for panel in panels() if panel["type"] == "stat" for target in panel["targets"]]
    assert [target["expr"] for target in targets if not target.get("instant")] == []


@pytest.mark.release
@pytest.mark.parametrize(
    ("title", "values_by_series", "expected"),
    [
        ("Alarms", {'etcd_debugging_server_alarms{server_id="1",alarm_type="NOSPACE"': "1x9"}, {"{}": 1}),
        ("Alarms", {'up{kind="none"': "1x9"}, {"{}": 0}),
        (
            "Backlog of long work",
            {'etcdpy_scheduler_backlog{kind="busy"': "4x9", 'etcdpy_scheduler_backlog{kind="idle"': "0x9"},
            {'{kind="busy"}': 4},
        ),
        (
            "Time spent on long work",
            {
                'etcdpy_scheduler_busy_seconds_total{kind="busy"': "0+30x9",
                'etcdpy_scheduler_busy_seconds_total{kind="idle"': "5x9",
            },
            {'{kind="busy"}': 0.5},
        ),
        (
            "Time until a certificate",
            {'etcdpy_certificate_expiry_timestamp_seconds{subject="CN=ca"': "1000x9"},
            {'{subject="CN=ca"}': 1000 - 9 * 60},
        ),
    ],
)
def test_panel_combines_the_series_of_three_members(
    title: str, values_by_series: dict[str, str], expected: dict[str, float], tmp_path: Path
) -> None:
    (panel,) = (panel for panel in panels() if panel["title"].startswith(title))
    query = panel["targets"][0]["expr"].replace("$job", "etcd").replace("$__rate_interval", "5m")
    inputs = [
        {"series": f'{series},job="etcd",instance="{instance}"}}', "values": values}
        for series, values in values_by_series.items()
        for instance in "abc"
    ]
    samples = [{"labels": labels, "value": value} for labels, value in expected.items()]
    check = {"expr": query, "eval_time": "9m", "exp_samples": samples}
    file = tmp_path / "test.yml"
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [check]}
    file.write_text(yaml.safe_dump({"tests": [test]}))
    promtool("test", "rules", file)


@pytest.mark.release
def test_members_export_all_used_metrics(tmp_path: Path) -> None:
    used = set(METRIC.findall("\n".join([*alert_queries(), *dashboard_queries()])))
    assert len(used) > 20
    used.remove("etcdpy_replica_lag_seconds")  # tests/operations/join has a replica
    used.remove("etcdpy_split_brain")  # it has no series without one; tests/operations/fencing makes one
    used.remove("etcdpy_certificate_expiry_timestamp_seconds")  # needs TLS; tests/embed has such a member
    flags = [f"--backup-url=file://{tmp_path}/archive", "--audit-log-path=/dev/null"]
    with ForkingCluster(tmp_path, flags=flags, command=etcdpy_command()) as cluster:
        leader = cluster.leader()
        with Client(leader.endpoint) as client:
            client.put(b"greeting", b"hello")
            client.call(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.NOSPACE))
        eventually(lambda: not used - {name for name, _ in scrape(leader.endpoint).values})
