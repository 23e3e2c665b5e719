"""The fixture `transport`, which runs a test on our server and on grpcio's."""

from typing import TYPE_CHECKING

import pytest

from tests.api.rpc.harness import ENGINE, GRPCIO, CurrentServer

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture(params=[ENGINE, GRPCIO])
def transport(request: pytest.FixtureRequest) -> Iterator[str]:
    """Run the test with each kind of server."""
    CurrentServer.transport = request.param
    yield request.param
    CurrentServer.transport = ENGINE
