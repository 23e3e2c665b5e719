"""The client for the tests of recoveries notices revisions that are used twice."""

import shutil

import pytest

from tests.support.application import Application
from tests.support.server import Server

pytestmark = pytest.mark.release


def test_application_fails_if_the_revision_goes_back(candidate, tmp_path):
    with Server(candidate, tmp_path) as server, Application(server.endpoint) as running:
        running.check()
        server.kill()
        shutil.rmtree(server.data_directory)
        server.start()
        with pytest.raises(pytest.fail.Exception, match="has gone back"):
            running.write()
        running.restart_watch()
        running.check(keeps_lease=False)
