"""The manifests have only fields that Kubernetes knows, with values of the right types."""

import os
import re

import pytest

from tests.deploy.manifests import MANIFESTS, objects
from tests.support.go_tests import run_go_test
from tests.support.programs import built_kubernetes_tests

pytestmark = pytest.mark.release


@pytest.mark.timeout(1500)  # includes the first build of the Go program
def test_kubernetes_decodes_the_manifests_strictly() -> None:
    files = os.pathsep.join(map(str, MANIFESTS))
    results, outputs = run_go_test(built_kubernetes_tests(), "TestManifests", MANIFESTS=files)
    output = outputs["TestManifests"]
    assert results["TestManifests"] == "pass", output
    # cert-manager's types are not part of Kubernetes.
    kinds = [kind for path in MANIFESTS for kind, _ in objects(path) if kind not in ("Issuer", "Certificate")]
    assert sorted(re.findall(r"(\w+) is valid", output)) == sorted(kinds)
