"""A Python that was built without libzstd refuses a backup at once, and names the cause."""

import subprocess
import sys

import pytest

from tests.support.programs import clean_environment

pytestmark = pytest.mark.release

PROGRAM = "import sys; sys.modules['_zstd'] = None; from etcdpy.commands.{} import main; sys.exit(main())"


@pytest.mark.parametrize(
    ("module", "line"),
    [
        ("cli", "--check-config --backup-url={url}"),
        ("utl.main", "backup verify {url}"),
        ("utl.main", "recover {url} --data-dir=new"),
    ],
)
def test_backup_is_refused(tmp_path, module, line):
    (tmp_path / "archive").mkdir()
    arguments = line.format(url=(tmp_path / "archive").as_uri()).split()
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM.format(module), *arguments],
        cwd=tmp_path,
        env=clean_environment(),
        capture_output=True,
        text=True,
        check=False,
    )
    output = done.stdout + done.stderr
    assert done.returncode != 0
    assert "a backup needs the module compression.zstd" in output
    assert "Traceback" not in output
