"""Writes the generated files of `deploy/`: `python -m tests.deploy.generate`.

The plain manifests are rendered from the chart. A chart can read only its own files, so it gets copies of the
alerts and of the names of the settings.
"""

from typing import TYPE_CHECKING

from etcdpy.config.flags import FLAGS
from tests.deploy.chart import CHART, IMAGE, helm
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
    }


def _manifest(header: str, templates: list[str]) -> str:
    shown = [f"--show-only=templates/{name}.yaml" for name in templates]
    text = helm("template", "etcd", CHART, "--namespace=etcd", *PLAIN, *shown)
    # The versions of Helm differ in their empty lines.
    lines = [f"{line}\n" for line in text.splitlines() if line and not line.startswith("# Source:")]
    return f"{header}#\n{ORIGIN.format('deploy/helm/etcdpy')}{''.join(lines[1:])}"


if __name__ == "__main__":
    for generate in (chart_files, plain_manifests):
        for path, content in generate().items():
            path.write_text(content)
