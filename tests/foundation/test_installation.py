"""Advice to install something fits the environment, and never fetches etcdpy by name."""

import json
import re
import sys
import tomllib
from pathlib import Path

import pytest

from etcdpy.foundation import installation
from etcdpy.foundation.systems.shells import PosixShell

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.parametrize(
    ("has_pip", "files", "expected"),
    [
        (True, [], "'/my env/python' -m pip install"),
        (False, ["pyvenv.cfg"], "uv pip install --python '/my env/python'"),
        (False, ["pyvenv.cfg", "pipx_metadata.json"], "pipx runpip {name} install"),
        (False, [], "pip --python '/my env/python' install"),
    ],
)
def test_the_command_uses_the_installer_of_the_environment(tmp_path, monkeypatch, has_pip, files, expected):
    for name in files:
        (tmp_path / name).write_text("home = /usr/bin\nuv = 0.9.0\n")
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(sys, "executable", "/my env/python")
    monkeypatch.setattr(installation, "find_spec", lambda _: has_pip)
    monkeypatch.setattr(installation, "SHELL", PosixShell())
    assert installation.install_command("a>=1") == expected.format(name=tmp_path.name) + " 'a>=1'"


def test_the_source_is_named_only_while_it_exists(tmp_path, monkeypatch):
    clone = tmp_path / "my clone"
    metadata = tmp_path / "etcdpy_server-1.dist-info"
    metadata.mkdir()
    monkeypatch.setattr(sys, "path", [str(tmp_path)])
    assert installation.source_directory() is None
    (metadata / "direct_url.json").write_text(json.dumps({"url": clone.as_uri()}))
    assert installation.source_directory() is None
    (clone / "etcdpy").mkdir(parents=True)
    (clone / "etcdpy" / "embed.py").touch()
    assert installation.source_directory() == str(clone)


def test_the_extras_are_those_of_the_project():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    for name, requirements in installation.EXTRAS.items():
        assert list(requirements) == extras[name]


def test_no_text_advises_our_name_on_the_package_index():
    by_name = re.compile(r"etcdpy(-server)?\[|(pipx?|tool) install '?etcdpy")
    files = [ROOT / "README.md", *ROOT.glob("etcdpy/**/*.py"), *ROOT.glob("docs/**/*.md")]
    assert [path for path in files if by_name.search(path.read_text("utf-8"))] == []
