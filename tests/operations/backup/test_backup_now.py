"""`backup now` gives the advice that fits the cause of its failure."""

import pytest

from etcdpy.client import Client
from tests.operations.doctor.conftest import ctl, own_stage  # noqa: F401 - fixtures
from tests.operations.doctor.stage import PATIENT
from tests.support.console import PASSWORD, enable_auth
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


def test_an_archive_that_cannot_be_written_and_a_missing_login_are_named(own_stage, tmp_path):  # noqa: F811
    def errors(*flags):
        code, _, errors = own_stage.ctl("backup", "now", f"--endpoints={server.endpoint}", *PATIENT, *flags)
        assert code != 0
        assert "needs the endpoint" not in errors
        return errors

    (tmp_path / "archive").write_text("not a directory")
    flags = ("--backup-interval=100ms", "--refuse-empty-bootstrap=false")
    server = own_stage.server(f"--backup-url={tmp_path}/archive", *flags)
    assert f"{tmp_path}/archive" in errors()
    eventually(lambda: "Uploads fail on" in str(own_stage.doctor(server.endpoint)["notes"]))

    with Client(server.endpoint, timeout=30) as client:
        client.user_add("guest", PASSWORD)
        enable_auth(client)
    assert "needs a user with the root role" in errors()
    assert "needs a user with the root role" in errors(f"--user=guest:{PASSWORD}")
    assert "invalid user ID or password" in errors("--user=root:wrong")
