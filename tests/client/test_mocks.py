"""Applications can replace the clients and their objects with mocks that check the calls."""

import asyncio
import inspect
from unittest import mock

import pytest

from etcdpy import client as library
from etcdpy.client import AsyncClient, Client

pytestmark = pytest.mark.land


def test_autospec_of_the_blocking_client_checks_arguments():
    client = mock.create_autospec(Client, instance=True)
    client.get.return_value.value = b"v"
    assert client.get("k", limit=1).value == b"v"
    client.get.assert_called_once_with(keys="k", limit=1)
    client.txn(then=[])
    with client.lock("l"), client.watch("k"):
        client.put("k", "v")
    for wrong in (client.get, lambda: client.put("k"), lambda: client.delete("k", prevkv=True)):
        with pytest.raises(TypeError):
            wrong()


def test_mock_of_the_blocking_client_is_not_awaited():
    client = mock.MagicMock(spec=Client)
    assert not any(isinstance(one, mock.AsyncMock) for one in (client.get, client.watch, client.close))


@pytest.mark.parametrize(
    "make",
    [lambda: mock.create_autospec(AsyncClient, instance=True), lambda: mock.AsyncMock(spec=AsyncClient)],
    ids=["autospec", "AsyncMock"],
)
def test_mock_of_the_asyncio_client_is_awaited(make):
    client = make()

    async def main():
        await client.put("k", "v")
        await client.get("k")
        async with client.lock("l"), client.watch("k") as watch:
            assert [one async for one in watch] == [one async for one in client.pages("k")] == []
        await client.close()

    asyncio.run(main())
    client.put.assert_awaited_once_with("k", "v")


def test_one_method_can_be_patched():
    with mock.patch.object(Client, "get", autospec=True) as get, Client() as client:
        client.get("k")
    get.assert_called_once_with(client, "k")


@pytest.mark.parametrize("name", [name for name in library.__all__ if name.startswith("Async")])
def test_twins_have_ordinary_methods_with_the_same_parameters(name):
    blocking, awaited = getattr(library, name.removeprefix("Async")), getattr(library, name)
    for member in (one for one in dir(blocking) if not one.startswith("_")):
        twins = [inspect.getattr_static(kind, member) for kind in (blocking, awaited)]
        if not isinstance(twins[0], property | classmethod):
            assert all(map(inspect.isfunction, twins)), member
            assert not inspect.iscoroutinefunction(twins[0]), member
            first, second = (list(inspect.signature(one).parameters) for one in twins)
            assert first == second, member
