"""A log output that hangs or fails stops neither the caller nor the exit of the process."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import threading

import grpc
import pytest

from etcdpy.config import process
from etcdpy.config.logs import line_queue
from etcdpy.config.logs.line_queue import LineQueue
from etcdpy.config.logs.logger import Level, Logger, open_logger
from etcdpy.config.logs.outputs import MEGABYTE, Rotation, open_sink, write_all
from etcdpy.testing.ports import free_ports
from tests.support.client import Client
from tests.support.programs import etcdpy_command
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


class Output:
    """An output that hangs until it is released, and fails while `works` is False."""

    def __init__(self):
        self.entered, self.released = threading.Event(), threading.Event()
        self.works, self.data = True, b""

    def write(self, line):
        self.entered.set()
        self.released.wait()
        self.data += line if self.works else b""
        return self.works

    def close(self):
        pass


def full_pipe():
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n" * 4096)
    os.set_blocking(writer, True)
    return reader, writer


def test_the_oldest_lines_are_dropped_counted_and_reported(monkeypatch):
    monkeypatch.setattr(line_queue, "QUEUE_BYTES_MAX", 6)
    queue = LineQueue(output := Output())
    queue.write(b"0\n")
    assert output.entered.wait(30)
    for number in range(1, 10):
        queue.write(b"%d\n" % number)
    assert line_queue.dropped_lines() >= queue.dropped_lines == 6
    output.released.set()
    queue.flush(30)
    queue.close()
    assert output.data == b"0\ndropped 6 log lines\n7\n8\n9\n"


def test_lines_that_could_not_be_written_are_reported_at_any_level():
    queue = LineQueue(output := Output())
    log = Logger(Level.ERROR, [queue])
    queue.describe_gap = log.describe_gap
    output.released.set()
    for output.works in (False, False, True):
        log.error("line")
        queue.flush(30)
    log.close()
    gap, last = map(json.loads, output.data.splitlines())
    assert (gap["level"], gap["dropped-lines"], last["msg"]) == ("warn", 2, "line")


def test_a_log_file_that_hangs_blocks_no_caller(tmp_path):
    os.mkfifo(path := tmp_path / "log")
    with open(path, "r+b", buffering=0) as fifo:
        log = open_logger([str(path)], is_queued=True)
        for number in range(100):
            log.info("line", number=number, filler="x" * 2000)
        data = b""
        while data.count(b"\n") < 100:
            data += fifo.read(1 << 16)
        log.close()
    assert [json.loads(line)["number"] for line in data.splitlines()] == list(range(100))


def test_a_huge_age_for_rotated_files_does_not_end_the_log(tmp_path):
    queue = LineQueue(open_sink(str(tmp_path / "log"), Rotation(size_megabytes=1, age_days_max=999_999)))
    queue.write(bytes(MEGABYTE))
    queue.write(b"last\n")
    queue.flush(10)
    queue.close()
    assert (tmp_path / "log").read_bytes() == b"last\n"
    assert len(list(tmp_path.iterdir())) == 2


def test_a_pipe_that_is_not_blocking_gets_whole_lines():
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    thread = threading.Thread(target=lambda: (write_all(writer, bytes(1 << 20)), os.close(writer)))
    thread.start()
    with open(reader, "rb") as file:
        assert len(file.read()) == 1 << 20


@pytest.mark.release
@pytest.mark.parametrize("program", ["member", "gateway"])
def test_a_server_whose_standard_error_is_never_read_serves_and_stops(tmp_path, program):
    reader, writer = full_pipe()
    client_port, peer_port = free_ports(2)
    url = f"http://127.0.0.1:{client_port}"
    arguments = {
        "member": [
            *(f"--data-dir={tmp_path}/data", f"--listen-peer-urls=http://127.0.0.1:{peer_port}"),
            *(f"--listen-client-urls={url}", f"--advertise-client-urls={url}"),
        ],
        "gateway": ["gateway", "start", f"--listen-addr={url[7:]}", f"--endpoints=127.0.0.1:{peer_port}"],
    }[program]

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", client_port)) == 0

    with subprocess.Popen([*etcdpy_command(), *arguments], stderr=writer) as server:
        try:
            eventually(listens)
            if program == "member":
                with Client(url[7:]) as client:
                    assert client.put(b"key").header.revision == 2
            server.terminate()
            assert server.wait(30) == -signal.SIGTERM
        finally:
            server.kill()
            os.close(reader)
            os.close(writer)


@pytest.mark.release
def test_a_proxy_whose_standard_error_is_never_read_retries_failed_handshakes(tmp_path, monkeypatch):
    monkeypatch.delenv("GRPC_VERBOSITY", raising=False)
    reader, writer = full_pipe()
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with open(reader), open(writer, "wb"), socket.create_server(("127.0.0.1", 0)) as member:
        member.settimeout(15)
        arguments = [
            *("grpc-proxy", "start", f"--listen-addr={address}", f"--data-dir={tmp_path}"),
            f"--endpoints=https://127.0.0.1:{member.getsockname()[1]}",
        ]
        with (
            subprocess.Popen([*etcdpy_command(), *arguments], stderr=writer) as proxy,
            grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel,
        ):
            try:
                call = channel.unary_unary("/etcdserverpb.KV/Range").future(b"\n\1k", wait_for_ready=True)
                for _ in range(3):
                    with member.accept()[0] as connection:
                        connection.recv(4096)
                        connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                call.cancel()
            finally:
                proxy.kill()


@pytest.mark.parametrize(("result", "status"), [("signal.SIGTERM", -signal.SIGTERM), ("0", 0)])
def test_a_hung_thread_and_a_blocked_traceback_do_not_prevent_the_exit(result, status):
    script = f"""if True:
        import asyncio, signal, sys, threading
        from etcdpy.config import process
        from etcdpy.config.logs import line_queue
        process.THREADS_WAIT_S = line_queue.FLUSH_S_MAX = 0.05
        async def serve():
            process.stop_signal()
            print("a traceback", file=sys.stderr)
            asyncio.get_running_loop().run_in_executor(None, threading.Event().wait)
            return {result}
        process.run(serve())
    """
    reader, writer = full_pipe()
    with open(reader), open(writer, "wb"):
        ended = subprocess.run([sys.executable, "-c", script], stderr=writer, timeout=30, check=False)
    assert ended.returncode == status


def test_the_notice_to_systemd_does_not_wait_for_its_queue(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NOTIFY_SOCKET", "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd, contextlib.ExitStack() as senders:
        systemd.bind("notify")
        sent = 1
        while sent:  # until a new sender finds the queue full
            other, sent = senders.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)), 0
            with contextlib.suppress(OSError):
                while other.sendto(b"other", socket.MSG_DONTWAIT, "notify"):
                    sent += 1
        process.notify_init(Logger.silent())
        systemd.settimeout(30)
        while systemd.recv(100) != b"READY=1":
            pass
