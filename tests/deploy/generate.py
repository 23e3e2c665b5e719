"""Writes the generated files of `deploy/`: `python -m tests.deploy.generate`.

The plain manifests are rendered from the chart. A chart can read only its own files, so it gets copies of the
alerts and of the names of the settings.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.config.flags import FLAGS
from tests.deploy.chart import CHART, IMAGE, RECOVER, RESTORE, helm
from tests.deploy.manifests import DEPLOY

if TYPE_CHECKING:
    from pathlib import Path

ORIGIN = "# Generated from {} by `python -m tests.deploy.generate`.\n"
PLAIN = (IMAGE, "--api-versions=etcdpy/plain", "--set=tls.certManager.enabled=true,compaction.retention=0")
CLUSTER_HEADER = """\
# A cluster of three members with TLS. deploy/README.md says how to apply it.
#
# Clients use https://etcd-client.etcd.svc:2379 with the certificate in the Secret `etcd-client`.
"""
CERTIFICATES_HEADER = """\
# Certificates for etcd.yaml, issued and renewed by cert-manager. Members load renewed ones by themselves.
#
# Without cert-manager, create the Secrets `etcd-member` and `etcd-client` yourself, each with `tls.crt`,
# `tls.key` and `ca.crt`, for the names and usages below.
"""
RECOVER_HEADER = """\
# Recovers the cluster of ../kubernetes/etcd.yaml from the data in its claims and from its continuous backup.
# Prefer recover.py, which also works if no node can mount all claims. For this Job, scale the StatefulSet
# to 0, and delete the claims that it does not list before you scale up.
#
# List each claim that exists under `volumeMounts` and `volumes`. The one with the lowest number gets the new
# member. Each keeps its old data as data/member.before-TIME.
"""
RESTORE_HEADER = """\
# Restores the member etcd-0 of ../kubernetes/etcd.yaml from its continuous backup. The other pods join it.
# Prefer recover.py, which deletes no data. For this Job, scale the StatefulSet to 0, and delete the other
# pods' claims before you scale up.
"""


def chart_files() -> dict[Path, str]:
    variables = "".join(sorted(f"{flag.variable}\n" for flag in FLAGS.values()))
    alerts = (DEPLOY / "prometheus/alerts.yml").read_text()
    return {
        CHART / "files/settings.txt": ORIGIN.format("the server's flags") + variables,
        CHART / "files/alerts.yml": ORIGIN.format("deploy/prometheus") + alerts,
    }


def plain_manifests() -> dict[Path, str]:
    cluster = ["services", "disruptionbudget", "statefulset"]
    return {
        DEPLOY / "kubernetes/etcd.yaml": _manifest(CLUSTER_HEADER, cluster),
        DEPLOY / "kubernetes/certificates.yaml": _manifest(CERTIFICATES_HEADER, ["certificates"]),
        DEPLOY / "restore/recover.yaml": _manifest(RECOVER_HEADER, ["job"], RECOVER),
        DEPLOY / "restore/job.yaml": _manifest(RESTORE_HEADER, ["job"], RESTORE),
    }


def _manifest(header: str, templates: list[str], *flags: str) -> str:
    shown = [f"--show-only=templates/{name}.yaml" for name in templates]
    text = helm("template", "etcd", CHART, "--namespace=etcd", *PLAIN, *shown, *flags)
    # The versions of Helm differ in their empty lines.
    lines = [f"{line}\n" for line in text.splitlines() if line and not line.startswith("# Source:")]
    return f"{header}#\n{ORIGIN.format('deploy/helm/etcdpy')}{''.join(lines[1:])}"


if __name__ == "__main__":
    for generate in (chart_files, plain_manifests):
        for path, content in generate().items():
            path.write_text(content)
