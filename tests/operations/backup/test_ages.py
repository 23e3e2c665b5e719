"""Flags that take a time also take an age, and print the time that it means."""

import re
import time

import pytest

from etcdpy.operations.backup.errors import SettingError
from etcdpy.operations.backup.moments import parse_age, parse_time
from tests.operations.backup.drill import run_utl

pytestmark = pytest.mark.land

SECOND = 10**9
NOW = 1_700_000_000 * SECOND


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("10m", 600), ("1h30m", 5400), ("1.5h", 5400), ("2d", 172_800), ("1d1s", 86_401), (" 10m ago", 600)],
)
def test_forms_of_an_age(text, seconds):
    assert parse_age(text, NOW + 999) == NOW - seconds * SECOND


@pytest.mark.parametrize(
    "text",
    ["", "0", "10", "10M", "1d0", "m", "2023-11-14t22:13:20z", "20231114T2213Z", "2023-11-14 22:13 UTC"],
)
def test_other_texts_are_no_ages(text):
    assert parse_age(text, NOW) is None


@pytest.mark.parametrize(("text", "problem"), [("-10m", "sign"), ("+1d", "sign"), ("99999d", "before 1970")])
def test_an_impossible_age_is_refused(text, problem):
    with pytest.raises(SettingError, match=problem):
        parse_age(text, NOW)


@pytest.mark.release
def test_an_export_by_age_equals_one_by_the_printed_time(recording, tmp_path):
    url, mark = recording.write(tmp_path / "archive"), recording.points["leases"].mark
    age_s = (time.time_ns() - mark.time_ns) // SECOND - 1  # the next mark is a minute later
    by_age = run_utl("backup", "export", url, tmp_path / "age", f"--time={age_s}s")
    (printed,) = re.findall(r"^--time means (\S+),", by_age.errors)
    assert parse_time(printed) > mark.time_ns
    by_time = run_utl("backup", "export", url, tmp_path / "time", f"--time={printed}")
    assert by_time.errors == ""
    for done in (by_age, by_time):
        assert done.output.startswith(f"Exported revision {mark.revision} ")
