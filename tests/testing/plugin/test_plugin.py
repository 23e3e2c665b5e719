"""The pytest plugin as users see it: test files like theirs, run by a separate pytest process."""

import importlib.metadata
import json
import os
import re
import signal
import socket
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.support.networks import needs_namespaces
from tests.support.programs import built_programs
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.land


pytest_plugins = ["pytester"]

ROOT = Path(__file__).resolve().parents[3]
SETTINGS = tomllib.loads((ROOT / "pyproject.toml").read_text())
MODULE = "etcdpy.testing.pytest_plugin"
TIMEOUT_S = 60.0
BLOCK = re.compile(r"^```python\n(.*?)^```$", re.MULTILINE | re.DOTALL)


@pytest.fixture
def scratch(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Directory for the temporary files of the inner pytest. It must be empty afterwards."""
    directory = pytester.mkdir("scratch")
    monkeypatch.setenv("TMPDIR", str(directory))
    yield directory
    assert not list(directory.iterdir())


def pytest_arguments(*more: str) -> list[str]:
    """Return arguments for pytest that load the plugin, even if the installed package does not declare it."""
    is_installed = any(one.value == MODULE for one in importlib.metadata.entry_points(group="pytest11"))
    return [
        *([] if is_installed else ["-p", MODULE]),
        "-p",
        "no:cacheprovider",
        "--strict-markers",
        "--override-ini=filterwarnings="
        + "\n".join(SETTINGS["tool"]["pytest"]["ini_options"]["filterwarnings"]),
        *more,
    ]


def run_pytest(pytester: pytest.Pytester, *more: str) -> pytest.RunResult:
    return pytester.runpytest_subprocess(*pytest_arguments(*more), timeout=TIMEOUT_S)


def examples(page: str) -> list[str]:
    return [text for text in BLOCK.findall((ROOT / page).read_text()) if "def test_" in text]


def refuses_connections(endpoint: str) -> bool:
    host, _, port = endpoint.partition(":")
    try:
        socket.create_connection((host, int(port)), timeout=5).close()
    except ConnectionRefusedError:
        return True
    return False


def test_package_declares_the_plugin() -> None:
    project = SETTINGS["project"]
    assert project["entry-points"]["pytest11"] == {"etcdpy": MODULE}


@pytest.mark.release
@pytest.mark.usefixtures("scratch")
@pytest.mark.parametrize(
    ("page", "uses_network", "count_min"),
    [
        ("README.md", False, 1),
        ("docs/program/testing.md", False, 6),
        pytest.param("docs/program/testing.md", True, 2, marks=needs_namespaces),
    ],
)
def test_examples_of_the_documentation_pass(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, page: str, uses_network: bool, count_min: int
) -> None:
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}")
    texts = [text for text in examples(page) if ("Network()" in text) == uses_network]
    assert len(texts) >= count_min
    for number, text in enumerate(texts):
        pytester.makepyfile(**{f"test_example_{number}": text})
    count = sum(text.count("def test_") for text in texts)
    run_pytest(pytester).assert_outcomes(passed=count)


@pytest.mark.release
@pytest.mark.usefixtures("scratch")
def test_unused_plugin_imports_no_heavy_modules(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import sys

        def test_modules():
            light = {"etcdpy", "etcdpy.proto", "etcdpy.proto.version", "etcdpy.testing"}
            light |= {"etcdpy.foundation", "etcdpy.foundation.compilation"}
            loaded = {one for one in sys.modules if one.startswith("etcdpy.") or one == "etcdpy"}
            assert loaded == {*light, "etcdpy.testing.pytest_plugin"}
            assert not sys.modules.keys() & {"grpc", "uvloop", "google.protobuf", "httptools", "lmdb"}
        """
    )
    run_pytest(pytester).assert_outcomes(passed=1)


@pytest.mark.release
def test_modules_with_rewritten_assertions_count_as_sources(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    """pytest rewrites the assertions of a whole package if it is installed from a wheel and has a plugin."""
    monkeypatch.setenv("ETCDPY_PURE", "1")
    pytester.makeconftest("import pytest; pytest.register_assert_rewrite('etcdpy.net.http2')")
    pytester.makepyfile(
        """
        from etcdpy.foundation.compilation import is_compiled
        from etcdpy.net.http2 import engine

        def test_it():
            assert type(engine.__spec__.loader).__name__ == "AssertionRewritingHook"
            assert not is_compiled()
        """
    )
    run_pytest(pytester).assert_outcomes(passed=1)


RECORD_FUNCTION = """
    import json, os
    import pytest

    def record(**fields):
        with open({path!r}, "a") as file:
            file.write(json.dumps(fields) + "\\n")
"""


def read_records(path: Path) -> list[dict[str, str]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


@pytest.mark.release
@pytest.mark.usefixtures("scratch")
@pytest.mark.parametrize("workers", [0, 2])
def test_every_test_has_its_own_servers_and_none_remain(pytester: pytest.Pytester, workers: int) -> None:
    records_path = pytester.path / "notes"
    pytester.makepyfile(
        RECORD_FUNCTION.format(path=str(records_path))
        + """
    @pytest.mark.parametrize("number", range(6))
    def test_one(etcd, etcd_client, number):
        assert etcd_client.get("k").header.revision == 1
        etcd_client.put("k", str(number), lease=etcd_client.grant(60))
        assert [kv.value for kv in etcd_client.get("k")] == [b"%d" % number]
        record(endpoint=etcd.endpoint, directory=str(etcd.data_dir))

    def test_several(etcd_cluster):
        for member in etcd_cluster.members:
            record(endpoint=member.endpoint, directory=str(member.directory))
        paused, other = etcd_cluster.followers()
        etcd_cluster.pause(paused)
        assert etcd_cluster.leader() not in (paused, other)
        etcd_cluster.resume(paused)
        assert etcd_cluster.stop_member(etcd_cluster.leader()) == -15
        """
    )
    result = run_pytest(pytester, *(["-n", str(workers)] if workers else ["-p", "no:xdist"]))
    result.assert_outcomes(passed=7)
    records = read_records(records_path)
    assert len(records) == 9
    assert all(refuses_connections(record["endpoint"]) for record in records)
    assert not any(Path(record["directory"]).exists() for record in records)


@pytest.mark.release
@pytest.mark.usefixtures("scratch")
def test_killed_pytest_leaves_no_servers_or_directories(pytester: pytest.Pytester, scratch: Path) -> None:
    records_path = pytester.path / "notes"
    path = pytester.makepyfile(
        RECORD_FUNCTION.format(path=str(records_path))
        + """
    def test_endless(etcd, etcd_cluster):
        for one in [etcd, *etcd_cluster.members]:
            record(endpoint=one.endpoint)
        print("started", flush=True)
        input()
        """
    )
    command = [sys.executable, "-m", "pytest", "-s", *pytest_arguments(str(path))]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert any("started" in line for line in process.stdout)
        endpoints = [record["endpoint"] for record in read_records(records_path)]
        assert len(endpoints) == 4
        assert not any(refuses_connections(endpoint) for endpoint in endpoints)
        process.send_signal(signal.SIGKILL)
    eventually(lambda: all(refuses_connections(endpoint) for endpoint in endpoints))
    eventually(lambda: not list(scratch.iterdir()))


@pytest.mark.usefixtures("scratch")
def test_only_failed_tests_show_the_server_log(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        def test_passes(etcd):
            assert etcd.is_running and "starting an etcd server" in etcd.log

        def test_skipped(etcd):
            pytest.skip("not now")

        def test_fails(etcd):
            etcd.stop()
            assert not etcd.is_running
            raise AssertionError("expected")

        @pytest.mark.etcd("--no-such-flag")
        def test_refused(etcd):
            raise AssertionError("not reached")
        """
    )
    result = run_pytest(pytester, "-rA")
    result.assert_outcomes(passed=1, skipped=1, failed=1, errors=1)
    text = result.stdout.str()
    assert text.count("Captured log of etcd call") == 1
    assert '"msg":"closed etcd server"' in text
    assert "flag provided but not defined: -no-such-flag" in text


@pytest.mark.release
@pytest.mark.usefixtures("scratch")
def test_fixtures_can_run_etcd(pytester: pytest.Pytester) -> None:
    programs = built_programs("3.5")
    pytester.makepyfile(
        f"""
        import pytest

        def test_one(etcd, etcd_client):
            assert etcd_client.status().version == "{programs.name}"
            etcd.restart()
            assert etcd_client.put("k", "v").header.revision == 2

        @pytest.mark.etcd("--quota-backend-bytes=100000000")
        def test_three(etcd_cluster):
            with etcd_cluster.client() as client:
                lost = etcd_cluster.leader()
                etcd_cluster.kill(lost)
                client.get("k")
                assert etcd_cluster.leader() is not lost
        """
    )
    run_pytest(pytester, f"--etcd-command={programs / 'etcd'}").assert_outcomes(passed=2)


@pytest.mark.release
@pytest.mark.usefixtures("scratch")
def test_server_imports_no_modules_from_the_working_directory(pytester: pytest.Pytester) -> None:
    names = ("lmdb", "uvloop", "httptools", "etcdpy")
    pytester.makepyfile(**dict.fromkeys(names, "raise RuntimeError('wrong module')"))
    path = pytester.makepyfile(test_it="def test_it(etcd): assert etcd.is_running")
    # `python -m` and pytester add the working directory to the module path, so the script is called here.
    command = [
        Path(sys.executable).parent / "pytest",
        *pytest_arguments("--import-mode=importlib", str(path)),
    ]
    result = subprocess.run(command, cwd=pytester.path, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert "1 passed" in result.stdout, result
