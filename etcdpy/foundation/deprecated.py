"""Deprecated Python names from earlier releases. They still work, but each use emits a DeprecationWarning.

`ALIASES` defines all of them, and `docs/operate/upgrade.md` documents them. Each module listed in `ALIASES`
ends with `add_aliases(__name__)`. The aliases are added at run time, so type checkers and editors do not
offer them. The old paths of whole modules are in `moved_modules`.
"""

from __future__ import annotations

import functools
import sys
import warnings
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

# For each module, maps an old `name`, `Class.attribute` or `Class.method(old arguments)` to its new name in
# the same module or class. If the change is more than a rename, the value is a pair: the advice for users and
# the name of an adapter in the `_ADAPTERS` module.
ALIASES: Final[Mapping[str, Mapping[str, str | tuple[str, str]]]] = {
    "etcdpy.client.errors": {"error_of": "error_from_status", "error_of_rpc": "error_from_rpc"},
    "etcdpy.client.recipes.lock_queue": {"QueueCalls": "LineCalls"},
    "etcdpy.client.rpcs": {"DownRpc": "ServerStreamRpc", "DuplexRpc": "BidirectionalRpc"},
    "etcdpy.config.settings": {"Config.cluster_of_one": "default_initial_cluster"},
    "etcdpy.embed": {"StartRefused": "StartFailed", "Server.front": "api"},
    "etcdpy.config.logs.logger": {"Logger.is_on": "is_enabled_for"},
    "etcdpy.testing.cluster": {
        "ClusterMember.place": ("command_prefix", "member_place"),
        "ClusterMember.__init__(place=)": ("command_prefix=", "init_member"),
    },
    "etcdpy.testing.firewall": {
        "Party": "NetworkHost",
        "checked": ("Firewall, which checks all names", "checked"),
        "is_available": ("Firewall().is_available()", "is_available"),
        "parse_rule": ("Firewall.rules", "parse_rule"),
        "CountedRule.__init__(packets, bytes, text)": ("the argument rule", "init_counted_rule"),
        "Firewall.list": ("rules", "list_rules"),
        "Partition.__init__(parties=)": ("hosts=", "init_partition"),
        "Partition.heal(loss=)": ("heal(one, other)", "heal"),
        "Partition.isolate(alone, others)": ("isolate(alone) or cut", "isolate"),
    },
    "etcdpy.testing.namespaces": {
        "Place": "Namespace",
        "run": ("Namespace.run or subprocess.run", "run"),
        "Namespace.__init__(name, address)": ("Network.add", "init_namespace"),
        "Namespace.name": ("command", "namespace_name"),
        "Namespace.party": ("network_host", "namespace_party"),
        "Network.__init__(subnet)": ("Network() and Network.place", "init_network"),
        "Network.close": ("a with statement", "close_network"),
        "Network.places": ("namespaces", "network_places"),
    },
    "etcdpy.testing.starter": {"Starter.ask": "send"},
}
_ADAPTERS: Final = "etcdpy.testing.deprecated"


def add_aliases(module_name: str) -> None:
    """Add the old names to a module and its classes."""
    namespace = vars(sys.modules[module_name])
    namespace["__getattr__"] = functools.partial(_module_attribute, module_name)
    for old, new in ALIASES.get(module_name, {}).items():
        path, has_arguments, _ = old.partition("(")
        class_name, _, name = path.rpartition(".")
        if class_name:
            owner = namespace[class_name]
            alias = _Alias(f"{module_name}.{old}", new)
            setattr(owner, name, _with_old_arguments(getattr(owner, name), alias) if has_arguments else alias)


class _Alias:
    """A deprecated name and its replacement. On a class, it acts as the descriptor for the old attribute."""

    def __init__(self, old: str, new: str | tuple[str, str]) -> None:
        self._old = old.replace(".__init__", "")
        self.keyword = old.partition("(")[2].removesuffix("=)") if old.endswith("=)") else ""
        self.new, self._adapter = (new, "") if isinstance(new, str) else new

    def adapter(self) -> Any:
        """Return the adapter function, or None for a simple rename."""
        return getattr(import_module(_ADAPTERS), self._adapter) if self._adapter else None

    def warn(self) -> None:
        """Emit a DeprecationWarning attributed to the code that used the old name."""
        warnings.warn(f"{self._old} is deprecated; use {self.new}", DeprecationWarning, stacklevel=3)

    def __get__(self, instance: object, owner: type) -> Any:
        adapter = self.adapter()
        if instance is None:
            # Do not warn on class access: `help` and `mock` read every attribute of a class.
            return adapter or getattr(owner, self.new, self)
        self.warn()
        return adapter.__get__(instance, owner) if adapter else getattr(instance, self.new)

    def __set__(self, instance: object, value: object) -> None:
        self.warn()
        if adapter := self.adapter():
            adapter.__set__(instance, value)
        else:
            setattr(instance, self.new, value)


def _module_attribute(module_name: str, name: str) -> object:
    """Resolve a deprecated module attribute (the module-level `__getattr__` of PEP 562)."""
    new = ALIASES.get(module_name, {}).get(name)
    if new is not None:
        alias = _Alias(f"{module_name}.{name}", new)
        alias.warn()
        return alias.adapter() or getattr(sys.modules[module_name], alias.new)
    raise AttributeError(f"module {module_name!r} has no attribute {name!r}")


def _with_old_arguments(method: Callable[..., Any], alias: _Alias) -> Callable[..., Any]:
    """Wrap a method so that calls with the old keyword or the old signature go to the alias's adapter."""

    @functools.wraps(method)
    def dispatch(*args: object, **kwargs: object) -> Any:
        if alias.keyword:
            is_old = alias.keyword in kwargs
        else:
            is_old = not _accepts(method, args, kwargs) and _accepts(alias.adapter(), args, kwargs)
        if not is_old:
            return method(*args, **kwargs)
        alias.warn()
        return alias.adapter()(*args, **kwargs)

    vars(dispatch)["deprecated_form"] = alias.adapter
    return dispatch


def _accepts(function: Callable[..., Any], args: tuple[object, ...], kwargs: dict[str, object]) -> bool:
    """Return whether the arguments match the function's signature."""
    import inspect

    signature = inspect.signature(function)
    try:
        given = signature.bind(*args, **kwargs).arguments
    except TypeError:
        return False
    # Only the types distinguish `Place(name, address)` from `Namespace(address, port)`.
    numbers = [name for name in given if signature.parameters[name].annotation == "int"]
    return not any(isinstance(given[name], str) for name in numbers)
