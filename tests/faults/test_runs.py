"""Runs of `tests.faults.run`: a short one for CI, and long ones for the third tier."""

import pytest

from tests.faults.run import main, parse_options

pytestmark = pytest.mark.land


@pytest.mark.timeout(600)
def test_short_run(tmp_path, seed):
    scenarios = "break_forwarded_requests,break_client_connections,isolate_starved_leader,kill_members"
    assert (
        main([f"--seed={seed}", "--seconds=15", f"--scenarios={scenarios}", f"--directory={tmp_path}"]) == 0
    )


@pytest.mark.explore
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("members", ["--members=3", "--members=5", "--members=5 --etcd=3.5,3.6,3.7"])
def test_long_run(tmp_path, seed, members):
    assert main([f"--seed={seed}", "--seconds=600", *members.split(), f"--directory={tmp_path}"]) == 0


@pytest.mark.release
@pytest.mark.parametrize(
    ("argument", "message"),
    [
        ("--etcd=3.3", "'3.3' is not one of"),
        ("--etcd=3.5,3.6,3.7", "leaves none of the 3 members"),
        ("--scenarios=fire", "'fire' is not one of"),
        ("--program=missing/etcdpy", "not an executable file"),
        ("--directory=missing", "not a directory"),
    ],
)
def test_bad_option_is_explained(capsys, argument, message):
    with pytest.raises(SystemExit):
        parse_options([argument])
    assert message in capsys.readouterr().err
