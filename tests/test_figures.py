"""The arithmetic of `benchmarks.figures`, and how it writes the page."""

import json

import pytest

from benchmarks import cases
from benchmarks.figures import command, page, setups
from benchmarks.figures.rounds import Round
from benchmarks.figures.summary import CANDIDATE, HALF, HIGHEST, REFERENCE, compare
from tests.support.programs import Kind

pytestmark = pytest.mark.land

PUT, GET = cases.PUT_100.name, cases.GET_100.name


def samples(case, role, rate, cpu_us, p99_by_load):
    """Return what one round records for one server. The reference's highest rate is taken as 1,000."""
    common = {"setup": "one", "case": case, "role": role, "server": role, "rate": rate, "cpu_us": cpu_us}
    common["main_us"] = 0.8 * cpu_us
    loads = {HIGHEST: 100} | p99_by_load
    return [common | {"load": load, "offered": 1000 * load, "p99_ms": p99} for load, p99 in loads.items()]


@pytest.fixture
def result():
    """Three rounds, of which the last is an outlier and reaches one more load."""
    rounds = [
        [
            *samples(PUT, REFERENCE, 1000, 120, {HALF: 4}),
            *samples(PUT, CANDIDATE, 3000 * factor, 30, {HALF: 2 * factor}),
            *samples(GET, REFERENCE, 1000, 60, {HALF: 1, 1: 50}),
            *samples(GET, CANDIDATE, 1500 * factor, 40, {HALF: 2, 1: 3, 2: 900} | more),
        ]
        for factor, more in ((1, {}), (1.1, {}), (50, {3: 2000}))
    ]
    return {
        "machine": {"cores": 2, "cpu": "a CPU", "python": "3.11.7"},
        "names": {REFERENCE: "etcd", CANDIDATE: "etcdpy"},
        "rounds": [{"seconds": 0.5, "errors": [], "samples": one} for one in rounds],
    }


@pytest.fixture
def document(tmp_path, result):
    path = tmp_path / "page.md"
    marks = (f"before {name}\n<!-- figures: {name} -->\nold\n<!-- end -->\n" for name in page.PAGE_SECTIONS)
    path.write_text("".join(marks) + "after\n")
    return path


@pytest.mark.release
def test_tables_have_medians_and_what_follows_from_them(result):
    sections = page.sections(result)
    assert sections["rates"].splitlines()[2:] == [
        "| **one member** |",
        f"| {PUT} | 1,000 | 3,300 | 3.30 (3.00-150.00) | 120.0 | 30.0 | 5.0 | 4.0 | 2.2 |",
        f"| {GET} | 1,000 | 1,650 | 1.65 (1.50-75.00) | 60.0 | 40.0 | 1.9 | 1.0 | 2.0 |",
    ]
    assert "| one member | 3.4 | 1.9 | 5.0 |" in sections["cores"]
    assert sections["load"].splitlines()[2:] == [
        f"| {GET}: etcd | 1.0 | 50.0 |  |",
        f"| {GET}: etcdpy | 2.0 | 3.0 | 900.0 |",
    ]


@pytest.mark.release
def test_ratio_compares_rates_of_the_same_round(result):
    for one, etcd, etcdpy in zip(result["rounds"], (1000, 2000, 4000), (4000, 3000, 6000), strict=True):
        one["samples"] = samples(PUT, REFERENCE, etcd, 1, {HALF: 1}) + samples(
            PUT, CANDIDATE, etcdpy, 1, {HALF: 1}
        )
    assert f"| {PUT} | 4,000 | 6,000 | 1.50 (1.50-4.00) |" in page.sections(result)["rates"]


@pytest.mark.release
def test_case_that_failed_in_most_rounds_is_left_out_and_reported(result):
    for one in result["rounds"][:2]:
        del one["samples"][0]
        one["errors"].append("refused")
    assert [one.name for one in compare(result)] == [GET]
    assert "Failed runs: 2." in page.sections(result)["run"]


@pytest.mark.release
def test_page_is_written_from_a_saved_result(result, document, tmp_path):
    saved = tmp_path / "result.json"
    saved.write_text(json.dumps(result))
    arguments = ["--from", str(saved), "--page", str(document)]
    assert command.main(arguments) == 0
    text = document.read_text()
    for name in page.PAGE_SECTIONS:
        section = page.sections(result)[name]
        assert f"before {name}\n<!-- figures: {name} -->\n\n{section}\n\n<!-- end -->\n" in text
    assert text.endswith("<!-- end -->\nafter\n")
    assert command.main(arguments) == 0
    assert document.read_text() == text


def test_manual_shows_the_recorded_rates(tmp_path):
    record = command.PAGE.parents[1] / "benchmarks" / "results" / "figures.json"
    copy = tmp_path / "page.md"
    copy.write_text(command.PAGE.read_text())
    page.write(json.loads(record.read_text()), copy)
    assert copy.read_text() == command.PAGE.read_text()


@pytest.mark.release
@pytest.mark.parametrize("mark", ["<!-- figures: rates -->", "<!-- end -->"])
def test_page_without_a_mark_is_not_changed(result, document, mark):
    text = document.read_text().replace(mark, "", 1)
    document.write_text(text)
    with pytest.raises(page.MissingMark):
        page.write(result, document)
    assert document.read_text() == text


@pytest.mark.release
def test_server_that_does_not_start_is_recorded_as_an_error(tmp_path):
    broken = Kind("broken", ("sh", "-c", "echo no disk >&2; exit 1"))
    current = Round({REFERENCE: broken, CANDIDATE: broken}, 0.1, str(tmp_path), lambda text: None)
    current.run(setups.SETUPS[0])
    assert (current.samples, current.errors) == ([], ["one: m1 has ended:\nno disk"])


@pytest.mark.release
def test_better_figures_count_for_a_server_that_has_run_in_two_ways(result):
    for one in result["rounds"]:
        one["samples"] += [
            row | {"server": "split"} for row in samples(GET, REFERENCE, 1100, 70, {HALF: 0.5})
        ]
    get = compare(result)[1]
    best = get.highest(REFERENCE)
    assert (best.rate, best.cpu_us, get.p99_at_half(REFERENCE)) == (1100, 60, 0.5)


@pytest.mark.release
def test_each_setup_has_a_title():
    assert [setup.name for setup in setups.SETUPS] == list(page.TITLES)
