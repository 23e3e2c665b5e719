"""Fixtures of the tests of the audit log."""

import pytest

from etcdpy.operations.audit import output
from tests.support.waiting import SECONDS_MAX


@pytest.fixture(autouse=True)
def patient_closing(monkeypatch):
    """Let an audit log in this process write all its lines when it is closed, also if the disk stalls."""
    monkeypatch.setattr(output, "CLOSE_S_MAX", SECONDS_MAX)
