"""curl, nghttp and h2load as clients: they report every violation of the protocol."""

import json
import re
import subprocess
from typing import TYPE_CHECKING

import pytest

from tests.api.rpc.grpc_wire import pack_message
from tests.support.programs import clean_environment
from tests.support.tiers import installed_program

if TYPE_CHECKING:
    from pathlib import Path

    from tests.interop_clients.endpoints import Endpoint

pytestmark = pytest.mark.release

SECONDS_MAX = 60.0
RANGE = "/etcdserverpb.KV/Range"
GRPC_HEADERS = ["-H", "content-type: application/grpc", "-H", "te: trailers"]


def run(*command: str) -> str:
    done = subprocess.run(
        [installed_program(command[0]), *command[1:]],
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        env=clean_environment(),
        check=False,
        errors="replace",
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture
def request_body(tmp_path: Path) -> Path:
    """Write a Range request as a gRPC message to a file; return its path."""
    path = tmp_path / "range"
    path.write_bytes(pack_message(b"\x0a\x01k"))
    return path


# curl.


def test_curl_gets_health_over_both_versions(endpoint: Endpoint) -> None:
    versions = ["--http1.1", "--http2"] if endpoint.uses_tls else ["--http1.1"]
    for version in versions:
        output = run(
            "curl",
            "-sS",
            *endpoint.certificate_flags,
            version,
            "-w",
            " %{http_version}",
            endpoint.url + "/health",
        )
        body, _, used_version = output.rpartition(" ")
        assert json.loads(body) == {"health": "true", "reason": ""}
        assert used_version == ("2" if version == "--http2" else "1.1")


def test_curl_that_offers_an_upgrade_gets_http1(plain_endpoint: Endpoint) -> None:
    output = run("curl", "-sS", "--http2", "-w", " %{http_version}", plain_endpoint.url + "/version")
    assert output.endswith(" 1.1")


def test_curl_reuses_its_connection(endpoint: Endpoint) -> None:
    urls = [endpoint.url + path for path in ("/health", "/version", "/health", "/nowhere")]
    output = run("curl", "-sS", *endpoint.certificate_flags, "-v", *urls)
    assert len(re.findall("Re-using existing connection", output)) == 3


def test_curl_can_make_grpc_calls(endpoint: Endpoint, request_body: Path, tmp_path: Path) -> None:
    version = "--http2" if endpoint.uses_tls else "--http2-prior-knowledge"
    response = tmp_path / "response"
    body = ["--data-binary", f"@{request_body}", "-o", str(response)]
    output = run(
        "curl", "-sS", *endpoint.certificate_flags, version, "-v", *GRPC_HEADERS, *body, endpoint.url + RANGE
    )
    assert "grpc-status: 0" in output
    data = response.read_bytes()
    assert len(data) == 5 + int.from_bytes(data[1:5], "big")


# nghttp and h2load run without client certificates.


def test_nghttp_reports_no_error(open_endpoint: Endpoint, request_body: Path) -> None:
    output = run(
        "nghttp", "-v", "-n", "-m", "20", *GRPC_HEADERS, "-d", str(request_body), open_endpoint.url + RANGE
    )
    assert len(re.findall("grpc-status: 0", output)) == 20
    check_no_error(output)


def test_nghttp_reports_no_error_with_unusual_options(open_endpoint: Endpoint, request_body: Path) -> None:
    """Small windows, padding, continuation, trailers, priorities and other table sizes."""
    option_lists = [
        ["-w", "10"],
        ["-b", "50"],
        ["-H", "x-long: " + "x" * 20_000, "--continuation"],
        ["--trailer", "x-sum: 1"],
        ["--expect-continue"],
        ["--max-concurrent-streams", "1"],
        ["-p", "1"],
        ["--header-table-size", "0"],
        ["--header-table-size", "65536"],
        ["--encoder-header-table-size", "0"],
        ["--no-dep"],
        ["--hexdump"],
    ]
    for options in option_lists:
        output = run(
            "nghttp", "-v", "-n", *GRPC_HEADERS, *options, "-d", str(request_body), open_endpoint.url + RANGE
        )
        assert "grpc-status: 0" in output, (options, output[-3000:])
        check_no_error(output)


def check_no_error(output: str) -> None:
    """Check that neither side has reported a protocol error."""
    assert "[ERROR]" not in output
    for code in re.findall(r"error_code=(\w+)", output):
        assert code == "NO_ERROR", output[-3000:]


def test_h2load_gets_all_responses(open_endpoint: Endpoint, request_body: Path) -> None:
    flags = ["-n", "5000", "-c", "20", "-m", "50", *GRPC_HEADERS, "-d", str(request_body)]
    output = run("h2load", *flags, open_endpoint.url + RANGE)
    assert "5000 done, 5000 succeeded, 0 failed, 0 errored, 0 timeout" in output
    assert "status codes: 5000 2xx" in output


def test_h2load_gets_all_responses_with_small_windows(open_endpoint: Endpoint, request_body: Path) -> None:
    flags = [
        "-n",
        "500",
        "-c",
        "5",
        "-m",
        "10",
        "-w",
        "7",
        "-W",
        "16",
        *GRPC_HEADERS,
        "-d",
        str(request_body),
    ]
    output = run("h2load", *flags, open_endpoint.url + RANGE)
    assert "500 done, 500 succeeded, 0 failed, 0 errored, 0 timeout" in output


def test_h2load_gets_all_responses_over_http1(open_endpoint: Endpoint) -> None:
    output = run("h2load", "--h1", "-n", "500", "-c", "10", open_endpoint.url + "/version")
    assert "500 done, 500 succeeded, 0 failed, 0 errored, 0 timeout" in output
