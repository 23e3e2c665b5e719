"""Why there is no connection: `doctor` reports the cause, and other commands log it."""

import json
import socket
import socketserver
import subprocess
import sys
import threading

import pytest

from etcdpy.client import Client, Tls
from etcdpy.testing.ports import free_ports
from tests.operations.doctor.stage import IMPATIENT, codes, identity_flags
from tests.support.console import PASSWORD, enable_auth
from tests.support.pki import Authority

pytestmark = pytest.mark.release


def trusting(stage):
    return f"--cacert={stage.shared.authority.ca}"


def known_client(stage):
    return identity_flags(stage.shared.authority.client())


def secure_url(stage, host="127.0.0.1"):
    return f"https://{host}:{stage.shared.secure.client_port}"


def silent_port(stage):
    listener = stage.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    return f"127.0.0.1:{listener.getsockname()[1]}", *IMPATIENT


def forwarder_without_server(stage):
    """Docker's port accepts and closes each connection until the member listens."""
    server = stage.stack.enter_context(
        socketserver.TCPServer(("127.0.0.1", 0), socketserver.BaseRequestHandler)
    )
    threading.Thread(target=server.serve_forever, args=(0.01,)).start()
    stage.stack.callback(server.shutdown)
    return f"https://127.0.0.1:{server.server_address[1]}", trusting(stage)


def full_backlog(stage):
    """Linux drops the first packet of further connections, as a firewall does."""
    listener = stage.stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
    stage.stack.enter_context(socket.create_connection(listener.getsockname()))
    return f"127.0.0.1:{listener.getsockname()[1]}", *IMPATIENT


def metrics_port(stage):
    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    stage.server(f"--listen-metrics-urls={url}")
    return (url,)


def old_tls(stage, *flags):
    guard = (f"--trusted-ca-file={stage.shared.authority.ca}", "--tls-max-version=TLS1.2")
    return stage.secure_server(stage.shared.authority.member(), *guard), trusting(stage), *flags


def certificate_and_token(stage):
    authority = stage.shared.authority
    url = stage.secure_server(authority.member(), f"--trusted-ca-file={authority.ca}", "--client-cert-auth")
    root = authority.client("root")
    with Client(url, tls=Tls(ca=authority.ca, cert=root.cert, key=root.key)) as client:
        enable_auth(client)
    return url, trusting(stage), *identity_flags(root), "--auth-jwt-token=hunter2.1"


def secure_peer_port(stage):
    member = stage.shared.authority.member()
    return stage.secure_peer_server(member)[1], trusting(stage), *identity_flags(member), "--dial-timeout=2s"


def trouble(cause, prepare, name=""):
    return pytest.param(cause, prepare, id=name or cause)


TROUBLES = [
    # A name with an empty label fails without a query.
    trouble("unknown-name", lambda s: ("no..such.invalid:1",)),
    trouble("closed-port", lambda s: (f"127.0.0.1:{free_ports(1)[0]}",)),
    trouble("closed-port", lambda s: (f"unix://{s.directory}/none",), name="no socket"),
    trouble("no-route", full_backlog),
    trouble("no-response", silent_port),
    trouble("peer-port", lambda s: (f"127.0.0.1:{s.shared.plain.peer_port}",)),
    trouble("not-etcd", metrics_port),
    trouble("not-etcd", forwarder_without_server, name="closed by a forwarder"),
    trouble("server-needs-tls", lambda s: (s.shared.secure.endpoint,)),
    trouble("server-has-no-tls", lambda s: (f"https://{s.shared.plain.endpoint}", trusting(s))),
    trouble("unknown-ca", lambda s: (secure_url(s), *known_client(s)), name="no CA"),
    trouble(
        "unknown-ca", lambda s: (secure_url(s), f"--cacert={Authority(s.directory).ca}", *known_client(s))
    ),
    trouble("wrong-host-name", lambda s: (secure_url(s, "localhost"), trusting(s), *known_client(s))),
    trouble("server-certificate-expired", lambda s: (s.secure_server(s.shared.issued(-9, -2)), trusting(s))),
    trouble(
        "server-certificate-expired",
        lambda s: (s.secure_server(s.shared.issued(2, 99)), trusting(s)),
        name="not yet valid",
    ),
    trouble("tls-failed", lambda s: (s.secure_server(s.shared.authority.client()), trusting(s))),
    trouble("client-certificate-missing", lambda s: (secure_url(s), trusting(s))),
    trouble("client-certificate-missing", old_tls, name="no certificate with TLS 1.2"),
    trouble(
        "client-certificate-expired",
        lambda s: (secure_url(s), trusting(s), *identity_flags(s.shared.issued(-9, -3))),
    ),
    trouble(
        "client-certificate-refused",
        lambda s: (secure_url(s), trusting(s), *identity_flags(Authority(s.directory, "other").client())),
    ),
    trouble(
        "client-certificate-refused",
        lambda s: old_tls(s, *identity_flags(s.shared.authority.server())),
        name="a server's certificate with TLS 1.2",
    ),
    trouble("login-required", lambda s: (s.shared.plain.endpoint,)),
    trouble("login-refused", lambda s: (s.shared.plain.endpoint, "--user=root:hunter2")),
    trouble("login-refused", lambda s: (s.shared.plain.endpoint, "--auth-jwt-token=hunter2.1"), name="token"),
    trouble(
        "login-refused", lambda s: (s.shared.plain.endpoint, "--auth-jwt-token=hunter2\né"), name="no token"
    ),
    trouble("login-refused", certificate_and_token, name="token beside a user's certificate"),
    trouble("peer-port", secure_peer_port, name="peer port with TLS"),
]


@pytest.mark.parametrize(("cause", "prepare"), TROUBLES)
def test_doctor_names_the_cause(stage, cause, prepare):
    report = stage.doctor(*prepare(stage))
    assert (report["status"], report["findings"][0]["code"]) == ("failing", cause), report
    assert codes(report) <= {cause, "certificate-expires", "certificate-expired"}
    assert "hunter2" not in str(report)


def test_nothing_is_found_with_a_certificate_or_a_login(stage):
    with_tls = stage.doctor(secure_url(stage), trusting(stage), *known_client(stage), "--hash")
    with_user = stage.doctor(stage.shared.plain.endpoint, f"--user=alice:{PASSWORD}")
    for report in (with_tls, with_user):
        assert report["findings"] == []
        assert {one["check"] for one in report["unchecked"]} <= {"the volume"}  # etcd does not report it


def test_a_hash_without_the_right_does_not_pass(stage):
    report = stage.doctor(stage.shared.plain.endpoint, f"--user=alice:{PASSWORD}", "--hash")
    assert codes(report) == {"hash-not-compared"}
    assert "permission denied" in report["findings"][0]["text"]


def test_other_commands_log_the_cause_before_their_error(ctl):
    endpoint = f"127.0.0.1:{free_ports(1)[0]}"
    code, output, errors = ctl(f"--endpoints={endpoint}", "--command-timeout=500ms", "get", "a")
    line, error = errors.splitlines()
    assert (code, output, error) == (1, "", "Error: context deadline exceeded")
    assert line.startswith('{"level":"warn",')
    assert json.loads(line).items() >= {"endpoint": endpoint, "cause": "closed-port"}.items()


def test_a_server_that_closes_connections_does_not_kill_the_command(stage):
    url, flag = forwarder_without_server(stage)
    command = [sys.executable, "-m", "etcdpy.commands.ctl.main", f"--endpoints={url}", flag, "get", "a"]
    done = subprocess.run([*command, "--command-timeout=1s"], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "it closes the connection" in done.stderr


def test_a_command_that_succeeds_at_another_endpoint_logs_nothing(stage):
    endpoints = f"--endpoints=127.0.0.1:{free_ports(1)[0]},{stage.shared.plain.endpoint}"
    flags = (endpoints, f"--user=root:{PASSWORD}", "--dial-timeout=30s")
    assert stage.ctl(*flags, "get", "a") == (0, "", "")
