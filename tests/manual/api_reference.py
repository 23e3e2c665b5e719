"""Makes the reference of `etcdpy.client` from the signatures and docstrings of its public names."""

import inspect
import re
from annotationlib import Format, get_annotations

from etcdpy import client
from etcdpy.client import Client, EtcdError, rpcs
from tests.manual.docstrings import describe_class, describe_function, docstring, error_tree
from tests.manual.markdown import table

INTRODUCTION = """\
The public names of `etcdpy.client`. [Use the client library](../program/client.md) shows them at work.

A class with a twin for asyncio is described once. On the twin, a method that waits is awaited, and `with` and
`for` become `async with` and `async for`.

`Key` is `str | bytes`; text stands for its UTF-8 bytes. `Keys` is a `Key` or a `KeyRange`. Times are in
seconds. A `Timeout` is a number, None for no limit, or `DEFAULT` for the timeout of the client. The values of
a view have the type `T`, and its keys the type `K`: `bytes`, or `str` with `text_keys`."""


def parts():
    """Yield the paragraphs of the page."""
    public = {name: getattr(client, name) for name in client.__all__}
    classes = [one for one in public.values() if inspect.isclass(one)]
    errors = [one for one in classes if issubclass(one, Exception)]
    described = [one for one in classes if one not in errors and not _is_twin(one)]
    described.sort(key=lambda one: (one is not Client, not _twin(one), one.__name__))
    modules = [one for one in public.values() if inspect.ismodule(one)]
    yield INTRODUCTION
    titles = [*map(_title, described), "Functions", *map(_short_name, modules), "rpcs", "Exceptions"]
    yield ", ".join(f"[{title.split()[0]}](#{title.lower().replace(' ', '-')})" for title in titles)
    for one in described:
        # Members of a public base class, such as a view, are described there.
        bases = [base for base in one.__mro__[1:] if base.__name__ in client.__all__]
        # All other objects come from the client's methods.
        yield from describe_class(one, _title(one), is_created_by_users=one is Client, public_bases=bases)
    yield "## Functions"
    for name, one in public.items():
        if inspect.isfunction(one):
            yield from describe_function(name, one)
    for module in modules:
        yield from _module(module)
    yield from _rpcs()
    yield "## Exceptions"
    yield "The errors of calls derive from `EtcdError`. Wrong arguments raise `TypeError` or `ValueError`."
    yield from list(docstring(EtcdError, "EtcdError"))[1:]
    yield "\n".join(error_tree(errors, brief=[EtcdError]))


def _twin(kind):
    return f"Async{kind.__name__}" if f"Async{kind.__name__}" in client.__all__ else ""


def _is_twin(kind):
    return kind.__name__.startswith("Async") and kind.__name__.removeprefix("Async") in client.__all__


def _title(kind):
    return f"{kind.__name__} and {_twin(kind)}" if _twin(kind) else kind.__name__


def _short_name(module):
    return module.__name__.rpartition(".")[2]


def _module(module):
    yield f"## {_short_name(module)}"
    yield from docstring(module, module.__name__)
    for name, one in vars(module).items():
        # Only the functions that build an operation or a condition are meant for users.
        result = (
            get_annotations(one, format=Format.STRING).get("return", "") if inspect.isfunction(one) else ""
        )
        if re.match(r"(Key)?Operation|Compare", result):
            yield from describe_function(f"{_short_name(module)}.{name}", one)


def _rpcs():
    kinds = (rpcs.UnaryRpc, rpcs.ServerStreamRpc, rpcs.BidirectionalRpc)
    yield "## rpcs"
    yield "The gRPC methods of a member, as `etcdpy.client.rpcs` names them for `Client.call`."
    rows = [
        (f"`{name}`", f"`{type(rpc).__name__}`", f"`{rpc.path}`")
        for name, rpc in vars(rpcs).items()
        if isinstance(rpc, kinds)
    ]
    yield table(("name", "type", "path"), rows)
