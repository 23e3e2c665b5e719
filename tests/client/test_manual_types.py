"""Type checkers accept the examples of the manual, and find the usual mistakes."""

import dataclasses
import doctest
import importlib.util
import re
import subprocess
import sys
from pathlib import Path

import pytest

import etcdpy
from etcdpy.client import AsyncClient, Settings
from etcdpy.client.settings import SettingsArguments
from tests.support.tiers import needs

pytestmark = pytest.mark.release

ROOT = Path(__file__).resolve().parents[2]
# gevent and grpcio have no types.
UNTYPED = re.compile(r"^(from|import) gevent", re.MULTILINE)
MISTAKES = """\
import json
from etcdpy.client import AsyncClient, Client, Settings, View

async def main(client: AsyncClient, blocking: Client) -> None:
    client.put("k", "v")  # wrong
    client.get("k").value  # wrong
    client.lock("l").acquire()  # wrong
    client.queue("q").put("a")  # wrong
    client.queue("q").get().value  # wrong
    await client.put("k", "v", lease=client.lease(5))  # wrong
    client.view("k")["k"]  # wrong
    await blocking.put("k", "v")  # wrong
    Client.from_env(timout=3)  # wrong
    AsyncClient.from_env(timeout="3")  # wrong
    Settings(timout=3)  # wrong
    client.queue("q", retry_dely=3)  # wrong
    Client.from_env(timeout=3, endpoints="a:1")
    plain: View[bytes] = blocking.view("k")
    texts: list[str] = list((await client.view("k", decode=json.loads, text_keys=True)).keys())
    others: list[str] = list(plain.keys())  # wrong
    blocking.view("k", allow_stail=True)  # wrong
    size: int = (await client.config("app/", len, allow_stale=True)).value
    text: str = blocking.config("app/", len).value  # wrong
    blocking.config("app/", len).on_change(lambda new: new.upper())  # wrong
    saved: int = await (await client.config("app", len, default={})).save({}, revision=1)
    saved = blocking.config("app", len).save("a: 1") + blocking.config("app", len).read()[1]
    saved = (await client.config("app", len)).save({})  # wrong
    texts_by_name = {"k": "v"}
    count: int = (await client.put_many(texts_by_name)).count + blocking.put_many([(b"k", "v")]).count
    blocking.put_many({"k": 1})  # wrong
    client.get_many(["k"])[0]  # wrong
    blocking.while_leader("l", lambda election, stop: stop.wait(election.revision)).wait()
    await client.while_leader("l", lambda election: election.proclaim("v"))
    await client.while_leader("l", lambda election: election.check())  # wrong
    await client.while_leader("l", lambda election: election.client.put("k", "v"))
    blocking.while_leader("l", lambda election, stop: election.client.get("k").value).close(timeout=1)
    blocking.while_leader("l", lambda election, stop: election.client.put("k", 1))  # wrong
"""
# Both checkers require an `await` by default only for the exact type `Coroutine`, which has no `async with`.
UNUSED_CALLS = [
    "watch('k')",
    "view('k')",
    "lease(5)",
    "keep_alive(1)",
    "discover('s')",
    "config('s/', dict)",
    "while_leader('l', lambda election: election.resign())",
    "register('s', 'a')",
    "queue('q').get()",
]
UNUSED = """\
# mypy: enable-error-code="unused-awaitable"
# pyright: reportUnusedCallResult=true
from etcdpy.client import AsyncClient

async def main(client: AsyncClient) -> None:
""" + "".join(f"    client.{call}  # wrong\n" for call in UNUSED_CALLS)
CHECKERS = {
    "mypy": ["--strict", "--config-file=", "--follow-imports=silent"],
    "pyright": ["--pythonpath", sys.executable],
}


def programs():
    """Yield the name and the code of each example. The `>>>` examples of a page are one program."""
    for page in sorted((ROOT / "docs").glob("[op]*/*.md")):
        name, text = page.stem.replace("-", "_"), page.read_text()
        yield f"{name}_session", "".join(one.source for one in doctest.DocTestParser().get_examples(text))
        for number, block in enumerate(
            re.findall(r"^```python\n(?!>>>)(.*?)^```", text, re.MULTILINE | re.DOTALL)
        ):
            if not UNTYPED.search(block):
                yield f"{name}_{number}", block


def installed(name):
    problem = f"{name} or fastapi is not installed: pip install -r tests/client/requirements.txt"
    is_installed = all(map(importlib.util.find_spec, (name, "fastapi")))
    return pytest.param(name, marks=needs(lambda: "" if is_installed else problem))


@pytest.mark.parametrize("checker", [installed(name) for name in CHECKERS])
def test_examples_are_accepted_and_mistakes_are_not(checker, tmp_path):
    files = {f"page_{name}.py": code for name, code in programs() if code}
    files |= {path.name: path.read_text() for path in (ROOT / "examples").glob("*fastapi*.py")}
    files |= {"mistakes.py": MISTAKES, "unused.py": UNUSED}
    assert {"page_client_session.py", "page_recipes_session.py", "page_testing_7.py"} <= set(files)
    for name, code in files.items():
        (tmp_path / name).write_text(code)
    (tmp_path / "etcdpy").symlink_to(etcdpy.__path__[0])  # they cannot follow an editable installation
    command = [sys.executable, "-m", checker, *CHECKERS[checker], *files]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    found = set(re.findall(r"(\w+\.py):(\d+)(?::|:\d+ -) error", done.stdout))
    wrong = {
        (name, str(number))
        for name, code in files.items()
        for number, line in enumerate(code.splitlines(), 1)
        if line.endswith("# wrong")
    }
    assert found == wrong, done.stdout + done.stderr


@pytest.mark.parametrize("call", UNUSED_CALLS)
def test_python_warns_of_a_resource_that_is_not_awaited(call):
    with pytest.warns(RuntimeWarning, match="was never awaited"):
        eval(f"client.{call} and None", {"client": AsyncClient()})


def test_type_checkers_know_every_setting():
    assert list(SettingsArguments.__annotations__) == [one.name for one in dataclasses.fields(Settings)]
