"""etcdpy works with old and differently configured dependencies. `.ci/lowest` installs the oldest ones."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from etcdpy.client import Client, EtcdError
from etcdpy.state.auth import passwords
from tests.support.server import Server

pytestmark = pytest.mark.land

ROOT = Path(__file__).resolve().parent.parent
SETTINGS = tomllib.loads((ROOT / "pyproject.toml").read_text())
PROJECT = SETTINGS["project"]
CREATE_AND_DEFRAGMENT = """
import pathlib, sys
from etcdpy.storage.backend import Backend, Bucket

backend = Backend.open(pathlib.Path(sys.argv[1]))
backend.put(Bucket.META, b"a", b"1")
backend.flush_sync()
errors = []
backend.defragment(errors.append)
backend.defragment(errors.append)
backend.close()
assert errors == [None, None], errors
"""
IMPORT_BESIDE_ANOTHER_CLIENT = """
from google.protobuf import descriptor_pb2, descriptor_pool

other = descriptor_pb2.FileDescriptorProto(name="kv.proto", package="mvccpb")
other.message_type.add(name="KeyValue")
descriptor_pool.Default().AddSerializedFile(other.SerializeToString())

from etcdpy.proto import kv_pb2, rpc_pb2

assert type(rpc_pb2.RangeResponse().kvs.add()) is kv_pb2.KeyValue
"""


def read_requirements(name: str) -> list[str]:
    return [line for line in (ROOT / name).read_text().splitlines() if not line.startswith("#")]


def test_the_pins_are_only_names_versions_and_markers() -> None:
    form = re.compile(r"[a-z0-9-]+==[\w.]+( ; [\w.'<=>!*() ]+)?")
    assert [line for line in read_requirements("pins.txt") if not form.fullmatch(line)] == []


def test_the_pins_satisfy_all_requirements() -> None:
    def applying(lines: list[str]) -> list[Requirement]:
        parsed = [Requirement(line) for line in lines if not line.startswith(PROJECT["name"])]
        return [found for found in parsed if found.marker is None or found.marker.evaluate()]

    lines = SETTINGS["build-system"]["requires"] + PROJECT["dependencies"]
    for extra in PROJECT["optional-dependencies"].values():
        lines += extra
    for suite in ("client", "interop", "operations/console"):
        lines += read_requirements(f"tests/{suite}/requirements.txt")
    pins = {
        pin.name: str(pin.specifier).removeprefix("==") for pin in applying(read_requirements("pins.txt"))
    }
    for wanted in applying(lines):
        version = pins.get(canonicalize_name(wanted.name))
        assert version is not None, f"{wanted} is not pinned: run `bash .ci/pins`"
        assert wanted.specifier.contains(version, prereleases=True), f"{wanted}: run `bash .ci/pins`"


def test_protobuf_6_is_accepted():
    """dbt-core and apache-beam exclude protobuf 7."""
    (wanted,) = [found for found in map(Requirement, PROJECT["dependencies"]) if found.name == "protobuf"]
    assert "6.33.0" in wanted.specifier
    for module in (ROOT / "etcdpy" / "proto").glob("*_pb2.py"):
        assert "ValidateProtobufRuntimeVersion" not in module.read_text(), module.name


def test_our_messages_load_beside_those_of_python_etcd3():
    environment = os.environ | {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    command = [sys.executable, "-c", IMPORT_BESIDE_ANOTHER_CLIENT]
    subprocess.run(command, env=environment, check=True, timeout=60)


def test_windows_needs_no_package_that_it_lacks():
    (uvloop,) = [one for one in map(Requirement, PROJECT["dependencies"]) if one.name == "uvloop"]
    assert not uvloop.marker.evaluate({"sys_platform": "win32"})


def test_a_blocking_client_reconnects_after_a_failed_call(candidate, tmp_path):
    with Server(candidate, tmp_path) as server, Client(server.endpoint, timeout=30) as client:
        client.put("a", "1")
        server.kill()
        with pytest.raises(EtcdError):
            client.within(0.2).get("a")
        server.start()
        assert client.get("a").kv.value == b"1"


def test_the_file_format_does_not_depend_on_the_default_engine(tmp_path):
    path, environment = tmp_path / "db", os.environ | {"LMDB_DEFAULT_LIB_VERSION": "1"}
    subprocess.run(
        [sys.executable, "-c", CREATE_AND_DEFRAGMENT, path], env=environment, check=True, timeout=60
    )
    # After the header of the page: LMDB's magic number and the version of the format.
    assert list(memoryview(path.read_bytes()[16:24]).cast("I")) == [0xBEEFC0DE, 1]


def test_a_truncated_hash_matches_no_password():
    hashed = passwords.hash_password(b"a", passwords.COST_MIN)
    for length in range(len(hashed)):
        assert not passwords.password_matches("a", hashed[:length])
        assert not passwords.password_matches("a", hashed[:length].ljust(len(hashed), b"$"))


def test_the_license_is_in_the_package_and_the_image():
    (name,) = PROJECT["license-files"]
    assert "Apache License" in (ROOT / name).read_text()
    assert f"!{name}\n" in (ROOT / ".dockerignore").read_text()
    assert f" {name} " in (ROOT / "Dockerfile").read_text()
