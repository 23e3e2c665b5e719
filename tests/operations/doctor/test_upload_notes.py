"""Doctor says that uploads come from a member only if that member can write the archive."""

import pytest

from tests.operations.doctor.reports import archiving, codes, report

pytestmark = pytest.mark.land


def test_a_member_whose_uploads_fail_is_not_named_as_their_source():
    failing = {"is_uploader": True, "is_upload_failing": True}
    (note,) = report(archiving(1, 9, **failing), archiving(2, 9, **failing)).notes
    assert "Uploads fail on m1, m2;" in note
    assert "come from" not in note
    (note,) = report(archiving(1, 9, **failing), archiving(2, is_uploader=True)).notes
    assert "Uploads come from m2. Uploads fail on m1;" in note


def test_failing_uploads_are_a_finding_at_once_unless_another_member_takes_over():
    failing = archiving(1, 9, is_uploader=True, is_upload_failing=True)
    assert codes(failing, archiving(2, 9), archiving(3, 9)) == "backup-failing"
    assert codes(failing, archiving(2, is_uploader=True), archiving(3)) == ""


def test_an_upload_that_hangs_is_not_called_working():
    assert "come from" not in report(archiving(1, 200, is_uploader=True)).notes[0]
