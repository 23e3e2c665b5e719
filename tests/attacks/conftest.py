"""The fixture `under_attack`: one server for all attacks of a file."""

from typing import TYPE_CHECKING

import pytest

from tests.attacks.harness import run_attacked_server

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.attacks.harness import AttackedServer
    from tests.support.programs import Kind


@pytest.fixture(scope="module")
def under_attack(candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[AttackedServer]:
    """Run one server for all attacks of a file, so that later attacks meet what earlier ones leave behind."""
    with run_attacked_server(candidate, tmp_path_factory.mktemp("attacked"), with_tls=True) as server:
        yield server
