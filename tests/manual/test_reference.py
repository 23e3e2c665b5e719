"""The reference of flags, commands and the client library is what the code says."""

from __future__ import annotations

from tests.manual import reference


def test_reference_is_current():
    written = {path.name: path.read_text() for path in reference.DIRECTORY.iterdir()}
    assert written == reference.pages(), f"run `{reference.COMMAND}` and commit docs/reference"
