"""Makes the reference of `etcdpy.client` from the signatures and docstrings of its public names."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
import sys
import textwrap
from functools import cache
from pathlib import Path
from typing import Literal, get_args, get_origin

from etcdpy import client
from etcdpy.client import Client, EtcdError

INTRODUCTION = """\
The public names of `etcdpy.client`. [Use the client library](../program/client.md) shows them at work.

A class with a twin for asyncio is described once. On the twin, a method that waits is awaited, and `with` and
`for` become `async with` and `async for`.

`Key` is `str | bytes`; text stands for its UTF-8 bytes. `Keys` is a `Key` or a `KeyRange`. Times are in
seconds. A `Timeout` is a number, None for no limit, or `DEFAULT` for the timeout of the client. The values of
a view have the type `T`, and its keys the type `K`: `bytes`, or `str` with `text_keys`."""
SIGNATURE_WIDTH = 100


def parts():
    """Yield the paragraphs of the page."""
    public = {name: getattr(client, name) for name in client.__all__}
    classes = [one for one in public.values() if inspect.isclass(one)]
    errors = [one for one in classes if issubclass(one, Exception)]
    described = [one for one in classes if one not in errors and not _is_twin(one)]
    described.sort(key=lambda one: (one is not Client, not _twin(one), one.__name__))
    modules = [one for one in public.values() if inspect.ismodule(one)]
    yield INTRODUCTION
    titles = [*map(_title, described), "Functions", *map(_short_name, modules), "Exceptions"]
    yield ", ".join(f"[{title.split()[0]}](#{title.lower().replace(' ', '-')})" for title in titles)
    for one in described:
        yield from _class(one)
    yield "## Functions"
    for name, one in public.items():
        if inspect.isfunction(one):
            yield from _function(name, one)
    for module in modules:
        yield from _module(module)
    yield "## Exceptions"
    yield "The errors of calls derive from `EtcdError`. Wrong arguments raise `TypeError` or `ValueError`."
    yield from list(_docstring(EtcdError, "EtcdError"))[1:]
    yield "\n".join(_error_tree(Exception, errors))


def _twin(kind):
    return f"Async{kind.__name__}" if f"Async{kind.__name__}" in client.__all__ else ""


def _is_twin(kind):
    return kind.__name__.startswith("Async") and kind.__name__.removeprefix("Async") in client.__all__


def _title(kind):
    return f"{kind.__name__} and {_twin(kind)}" if _twin(kind) else kind.__name__


def _short_name(module):
    return module.__name__.rpartition(".")[2]


def _class(kind):
    name = kind.__name__
    yield f"## {_title(kind)}"
    if dataclasses.is_dataclass(kind):
        fields = [one for one in _definition(kind).body if isinstance(one, ast.AnnAssign)]
        yield _block(
            _call_text(
                name,
                [_with_choices(_field(one), kind) for one in fields if not one.target.id.startswith("_")],
            )
        )
    elif kind is Client:  # all other objects come from the client's methods
        yield _block(_call_text(name, _parameters(kind.__init__)))
    yield from _docstring(kind, name)
    # Members of a public base class, such as a view, are described there.
    bases = [one for one in kind.__mro__[1:] if one.__name__ in client.__all__]
    inherited = {one for base in bases for one in base.__mro__}
    owners = [one for one in kind.__mro__ if one.__module__.startswith("etcdpy.") and one not in inherited]
    for base in owners[1:]:
        if base.__name__.startswith("Base") and base.__doc__:
            # A common base of twins describes their attributes and rules after its first sentence.
            yield from _paragraphs(
                re.sub(r"(?s)^.*?\.\s*(?=\n\n|\s[A-Z]|$)", "", inspect.getdoc(base), count=1)
            )
    members = {member: one for owner in reversed(owners) for member, one in vars(owner).items()}
    for member, one in sorted(members.items()):
        if member.startswith("_") or inspect.ismemberdescriptor(one):
            continue
        if isinstance(one, property):
            yield f"### {name}.{member}"
            yield _block(f"{member}: {ast.unparse(_definition(one.fget).returns)}")
            yield from _docstring(one, f"{name}.{member}")
        elif hasattr(one, "__wrapped__") or inspect.isfunction(one):
            yield from _function(f"{name}.{member}", one)


def _module(module):
    yield f"## {_short_name(module)}"
    yield from _docstring(module, module.__name__)
    for name, one in vars(module).items():
        # Only the functions that build an operation or a condition are meant for users.
        result = one.__annotations__.get("return", "") if inspect.isfunction(one) else ""
        if re.match(r"(Key)?Operation|Compare", result):
            yield from _function(f"{_short_name(module)}.{name}", one)


def _function(title, member):
    function = inspect.unwrap(member)
    result = ast.unparse(_definition(function).returns)
    if function is not member or "__signature__" in vars(member):  # one of the decorators of `sync_async`
        result = re.sub(r"^(?:Key)?Operation\[(.*)\]$", r"\1", result)
        result = re.sub(r" \| Async\w+", "", result.replace("AsyncIterator", "Iterator"))
    yield f"### {title}"
    yield _block(f"{_call_text(title.rpartition('.')[2], _parameters(function))} -> {result}")
    yield from _docstring(function, title)


def _parameters(function):
    """Return the parameters as they are written, but with the values of the constants in their defaults."""
    texts = []
    for one in inspect.signature(function).parameters.values():
        if one.name in ("self", "cls"):
            continue
        if one.kind is one.KEYWORD_ONLY and not any(text.startswith("*") for text in texts):
            texts.append("*")
        stars = {one.VAR_POSITIONAL: "*", one.VAR_KEYWORD: "**"}.get(one.kind, "")
        default = "" if one.default is one.empty else f" = {one.default!r}"
        texts.append(f"{stars}{one.name}: {_with_choices(one.annotation, function)}{default}")
    return texts


def _with_choices(annotation, owner):
    """Replace each name of a `Literal` type with its choices."""

    def expand(name):
        found = getattr(sys.modules[owner.__module__], name[0], None)
        return " | ".join(map(repr, get_args(found))) if get_origin(found) is Literal else name[0]

    return re.sub(r"\w+", expand, annotation)


def _field(node):
    text = f"{node.target.id}: {ast.unparse(node.annotation)}"
    default = node.value
    if isinstance(default, ast.Call):  # `field(...)`
        default = next((one.value for one in default.keywords if one.arg == "default"), None)
    return text if default is None else f"{text} = {ast.unparse(default)}"


def _call_text(name, parameters):
    line = f"{name}({', '.join(parameters)})"
    return line if len(line) <= SIGNATURE_WIDTH else f"{name}(\n    " + ",\n    ".join(parameters) + ",\n)"


def _error_tree(base, errors, indent=""):
    """Yield a nested list of the exceptions, each below the one that it derives from."""
    for one in sorted(errors, key=lambda one: one.__name__):
        if next((parent for parent in one.__mro__[1:] if parent in errors), Exception) is base:
            builtin = [f" (a `{b.__name__}`)" for b in one.__bases__ if b not in (*errors, Exception)]
            text = list(_docstring(one, one.__name__))[: 1 if one is EtcdError else None]
            lines = [line.removeprefix("- ") for part in text for line in part.splitlines()]
            yield f"{indent}- `{one.__name__}`{''.join(builtin)}: {' '.join(lines)}"
            yield from _error_tree(one, errors, indent + "  ")


def _docstring(described, title):
    text = inspect.cleandoc(described.__doc__ or "")
    # A dataclass without a docstring gets its signature as one.
    assert text.split("\n\n")[0].endswith("."), f"{title} needs a docstring"
    return _paragraphs(text)


def _paragraphs(text):
    """Yield the paragraphs of a docstring as Markdown."""
    for paragraph in filter(None, text.strip().split("\n\n")):
        head, _, rest = paragraph.partition("\n")
        if head in ("Args:", "Attributes:", "Raises:"):
            items = [" ".join(item.split()) for item in re.split(r"\n(?=\S)", textwrap.dedent(rest))]
            yield head.replace("Args", "Arguments")
            yield "\n".join(_item(item) for item in items)
        elif head.startswith(">>>"):
            yield _block(paragraph)
        else:
            yield " ".join(paragraph.split())


def _item(text):
    names, _, meaning = text.partition(": ")
    return f"- {', '.join(f'`{name}`' for name in names.split(', '))}: {meaning}"


def _block(text):
    return f"```python\n{text}\n```"


def _definition(described):
    """Return the syntax tree of a class or function; for an overloaded one, that of the implementation."""
    return _definitions(described.__module__)[described.__qualname__]


@cache
def _definitions(module):
    found = {}
    for node in ast.parse(Path(sys.modules[module].__file__).read_text()).body:
        if hasattr(node, "name"):
            found[node.name] = node
            found |= {f"{node.name}.{one.name}": one for one in node.body if hasattr(one, "name")}
    return found
