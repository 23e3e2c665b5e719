"""Steps of the store that do not depend on the disk of the machine."""

import sys

import pytest


@pytest.fixture(autouse=True)
def cached_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide page faults, which would end a step early. The fixture `slow_disk` overrides this."""
    if sys.platform == "win32":  # it counts none
        return
    import resource

    monkeypatch.setattr(resource, "getrusage", lambda _: resource.struct_rusage([0] * 16))
