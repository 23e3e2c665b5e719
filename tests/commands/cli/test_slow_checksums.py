"""Commands that read or write data warn if `google-crc32c` runs without its C extension."""

import google_crc32c
import pytest

from etcdpy.commands import cli
from etcdpy.commands.ctl import main as ctl
from etcdpy.commands.utl import main as utl
from etcdpy.foundation.slow_checksums import slow_checksums_warning

pytestmark = pytest.mark.land


@pytest.mark.parametrize("implementation", ["c", "python"])
@pytest.mark.parametrize(
    ("main", "line", "uses_checksums"),
    [
        (cli.run_command, "--check-config --data-dir=missing", True),
        (utl.main, "verify missing", True),
        (utl.main, "snapshot status missing", True),
        (utl.main, "backup verify ./missing", True),
        (utl.main, "version", False),
        (ctl.run_command, "snapshot status missing", True),
        (ctl.run_command, "history --from-backup=./missing", True),
        (ctl.run_command, "rollback --from-backup=./missing", True),
        (ctl.run_command, "version", False),
    ],
)
def test_commands_warn_about_slow_checksums(
    tmp_path, monkeypatch, capfd, implementation, main, line, uses_checksums
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(google_crc32c, "implementation", implementation)
    main(line.split())
    output, errors = capfd.readouterr()
    assert errors.count(slow_checksums_warning()) == (uses_checksums and implementation == "python")
    assert slow_checksums_warning() not in output
