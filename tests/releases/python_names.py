"""The public Python names of the installed etcdpy, and the rule for compatible signatures.

This module defines what `docs/operate/upgrade.md` calls public in Python.
"""

from __future__ import annotations

import ast
import inspect
import re
from functools import cache
from importlib import import_module
from inspect import Parameter, Signature
from pathlib import Path
from typing import TYPE_CHECKING, Any

from etcdpy.client.sync_async import AsyncMixin, sync_or_async

if TYPE_CHECKING:
    from collections.abc import Iterator

# The public names of each module. None means its `__all__`, or else the classes and functions it defines.
PUBLIC = {
    "etcdpy.client": None,
    "etcdpy.client.compare": None,
    "etcdpy.client.op": None,
    "etcdpy.client.rpcs": None,
    "etcdpy.embed": "Config ConfigError Logger Server StartError StartFailed member run start",
    "etcdpy.testing.cluster": None,
    "etcdpy.testing.firewall": None,
    "etcdpy.testing.namespaces": None,
    "etcdpy.testing.ports": "free_ports",
    "etcdpy.testing.servers": None,
    "etcdpy.testing.starter": "StartedProcess Starter StarterFailed can_fork",
}
# Only etcdpy creates these objects, so their constructors are not public.
RETURNED_ONLY = re.compile(r"(Async)?(Election|Lease|Lock|Transaction|Watch)|Etcd|Server|StartedProcess")
PROTOCOLS = re.compile(r"__(a?enter|a?exit|a?iter|a?next|len|bool|getitem|contains|int|index)__")
POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
VARIABLE = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def describe_all() -> Iterator[tuple[str, str]]:
    """Yield each public module or class with the description of one of its members."""
    exported = {f"{module}.{name}": value for module in PUBLIC for name, value in exports(module).items()}
    paths = {value: path for path, value in reversed(exported.items()) if inspect.isclass(value)}
    for path, value in exported.items():
        module, _, name = path.rpartition(".")
        yield module, name if RETURNED_ONLY.fullmatch(name) else describe(name, value)
        if not inspect.isclass(value) or paths[value] != path:
            continue
        bases = [base for base in value.__mro__[1:] if base in paths or base.__module__ == "builtins"]
        if bases[0] is not object:
            yield path, f"is:{paths.get(bases[0]) or f'builtins.{bases[0].__name__}'}"
        for member in members(value) - members(bases[0]):
            is_protocol = member.startswith("_")
            yield path, member if is_protocol else describe(member, getattr(value, member, None))


def exports(module_name: str) -> dict[str, object]:
    """Return the public objects of a module by name."""
    module, listed = import_module(module_name), PUBLIC[module_name]
    names = listed.split() if listed else getattr(module, "__all__", None)
    if names is None:
        # The constants of `rpcs` are instances of its classes.
        names = [name for name, one in vars(module).items() if getattr(one, "__module__", "") == module_name]
        names = [name for name in names if type(getattr(module, name)).__name__ != "TypeVar"]
    return {name: getattr(module, name) for name in names if not name.startswith("_")}


def members(owner: type) -> set[str]:
    """Return the public methods and attributes of a class, also those that only its instances have."""
    names = set()
    for base in owner.__mro__:
        if base.__module__.startswith("etcdpy."):
            names |= {*vars(base), *inspect.get_annotations(base)}
            names |= assigned_attributes(inspect.getfile(base)).get(base.__name__, set())
    return {name for name in names if not name.startswith("_") or PROTOCOLS.fullmatch(name)}


@cache
def assigned_attributes(file: str) -> dict[str, set[str]]:
    """Return the attributes of `self` that each class of a file assigns."""
    classes = [node for node in ast.parse(Path(file).read_text()).body if isinstance(node, ast.ClassDef)]
    return {
        one.name: {
            node.attr
            for node in ast.walk(one)
            if isinstance(node, ast.Attribute)
            and isinstance(node.ctx, ast.Store)
            and ast.unparse(node.value) == "self"
        }
        for one in classes
    }


def describe(name: str, value: object) -> str:
    """Return `name`, or `name(a, b=, *, c=)` for a callable: `=` marks optional parameters."""
    found = signature(value)
    if found is None:
        return name
    parameters = [
        one.replace(annotation=one.empty, default=one.empty if one.default is one.empty else ...)
        for one in found.parameters.values()
    ]
    text = name + str(Signature(parameters)).replace("=Ellipsis", "=")
    return f"async {text}" if inspect.iscoroutinefunction(value) else text


def signature(value: Any) -> Signature | None:
    """Return the signature without `self`, or None if the object has none."""
    try:
        # The client's methods are descriptors around a function.
        parameters = list(inspect.signature(inspect.unwrap(value)).parameters.values())
    except (TypeError, ValueError):
        return None
    return Signature([one for one in parameters if one.name != "self"])


def find_break(path: str, description: str) -> str | None:
    """Return why a recorded member of a module or class would not work today, or None if it would."""
    name, has_signature, parameters = description.removeprefix("async ").partition("(")
    owner = resolve(path)
    if owner is None:
        return "is gone"
    if name.startswith("is:"):
        base = resolve(name.removeprefix("is:"))
        return None if base is not None and issubclass(owner, base) else "is not a base class any more"
    if not (hasattr(owner, name) or (inspect.isclass(owner) and name in members(owner))):
        return "is gone"
    if not has_signature:
        return None
    value = getattr(owner, name, None)
    recorded = parse_signature(f"({parameters}")
    # A method with deprecated arguments has two signatures.
    deprecated = getattr(value.__init__ if inspect.isclass(value) else value, "deprecated_form", lambda: None)
    forms = (signature(value), signature(deprecated()))
    is_compatible = any(form is not None and accepts_all_calls(form, recorded) for form in forms)
    was_awaited = description.startswith("async ") or is_awaited_twin(owner, name)
    if is_compatible and inspect.iscoroutinefunction(value) == was_awaited:
        return None
    return f"has become {describe(name, value)}"


def is_awaited_twin(owner: object, name: str) -> bool:
    """Return whether this is the awaited form of a method that the blocking client has too.

    Up to c9dae859 such a method was a coroutine function only on an instance, so its record lacks `async`.
    """
    if not (inspect.isclass(owner) and issubclass(owner, AsyncMixin)):
        return False
    return any(isinstance(vars(base).get(name), sync_or_async) for base in owner.__mro__)


def resolve(path: str) -> Any:
    """Return the module, or the object in a module, with this dotted name. None if there is none."""
    module, _, name = path.rpartition(".")
    try:
        return import_module(path) if name.islower() else getattr(import_module(module), name, None)
    except ModuleNotFoundError:
        return None


def parse_signature(text: str) -> Signature:
    """Return the signature for the parentheses of a description."""
    return inspect.signature(eval(f"lambda {text[1:-1].replace('=', '=...')}: None"))


def accepts_all_calls(new: Signature, old: Signature) -> bool:
    """Return whether every call that fits `old` also fits `new` with the same meaning."""
    kinds = {one.kind for one in new.parameters.values()}
    positions = [one.name for one in new.parameters.values() if one.kind in POSITIONAL]
    for position, one in enumerate(old.parameters.values()):
        same = new.parameters.get(one.name)
        if one.kind in VARIABLE:
            is_kept = one.kind in kinds
        elif one.kind is Parameter.POSITIONAL_ONLY:
            is_kept = position < len(positions)
        elif one.kind is Parameter.KEYWORD_ONLY:
            is_kept = same.kind is not Parameter.POSITIONAL_ONLY if same else Parameter.VAR_KEYWORD in kinds
        else:
            is_kept = positions[position : position + 1] == [one.name] and same.kind is one.kind
        if not is_kept:
            return False
    required = [one for one in old.parameters.values() if one.default is one.empty]
    try:
        new.bind(
            *(... for one in required if one.kind in POSITIONAL),
            **{one.name: ... for one in required if one.kind is Parameter.KEYWORD_ONLY},
        )
    except TypeError:
        return False
    return True
