"""System calls on the memory map of a database."""

import pytest

from etcdpy.storage.backend import mapping

pytestmark = pytest.mark.land


@pytest.mark.patches
def test_old_c_library_cannot_lock_and_says_so(tmp_path, monkeypatch):
    monkeypatch.setattr(mapping, "find_mappings", lambda _: [(0, 4096)])
    monkeypatch.setattr(mapping, "c_library", object)
    with pytest.raises(OSError, match="needs glibc"):
        mapping.Mapping(tmp_path / "db").lock(4096)
