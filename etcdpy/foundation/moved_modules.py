"""Keeps modules importable under the paths that they had in earlier releases.

An old path yields the same module object as the new one, with a DeprecationWarning. `python -m` accepts an
old path without a warning. The paths in `WARNS_ON_USE` warn when a name is read instead of at the import.
"""

from __future__ import annotations

import sys
import warnings
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from types import CodeType, ModuleType


def _into(package: str, names: str, old_package: str = "etcdpy") -> dict[str, str]:
    return {f"{old_package}.{name}": f"{old_package}.{package}.{name}" for name in names.split()}


# Releases have promised that a bare `import` of these paths does not warn. Add new moves to `MOVED` instead.
WARNS_ON_USE: Final = {
    "etcdpy.client.values": "etcdpy.client.results",
    "etcdpy.client.watch_hub": "etcdpy.client.results",
    "etcdpy.server.config": "etcdpy.config.settings",
    "etcdpy.server.config_kinds": "etcdpy.config.value_types",
    "etcdpy.server.log": "etcdpy.config.logs.logger",
}
# Maps old paths to new paths. A package's entry also covers its modules, unless they have their own entries.
MOVED: Final = {
    **WARNS_ON_USE,
    **_into("commands", "cli commandline config_check container ctl proxy utl"),
    **_into("operations", "backup console doctor join tracing"),
    **_into("api", "peer rpc v2"),
    # `from etcdpy.rpc.grpc import http2_calls` looks for the module under the package's new name.
    **{
        f"{package}.{old}": new
        for package in ("etcdpy.rpc.grpc", "etcdpy.api.rpc.grpc")
        for old, new in (
            ("http2_calls", "etcdpy.api.rpc.port.http2_calls"),
            ("http2_requests", "etcdpy.api.rpc.port.http2_requests"),
            ("response_encoding", "etcdpy.proto.wire.responses"),
        )
    },
    **{
        f"{package}.rollback.{name}": f"etcdpy.commands.ctl.changes.{name}"
        for package in ("etcdpy.ctl", "etcdpy.commands.ctl")
        for name in ("history", "limits", "plan", "plan_watch", "writer")
    },
    "etcdpy.commands.ctl.files.diff": "etcdpy.commands.ctl.changes.diff",
    **_into("net", "http1 http2 srv_records tls"),
    **_into("config", "logs process"),
    **_into("state", "auth cluster lease mvcc usage"),
    **_into("storage", "backend bolt wal"),
    "etcdpy.storage.locks": "etcdpy.foundation.systems.locks",
    **_into("proto", "wire"),
    "etcdpy.server.apply.fast_requests": "etcdpy.proto.wire.fast_requests",
    "etcdpy.server.apply.lenient_decoder": "etcdpy.proto.wire.lenient_decoder",
    **_into("foundation", "compilation deprecated durations escaping fsync interruption memory metrics"),
    **_into("foundation", "redaction systems text_input"),
    "etcdpy.server.background.defragmentation": "etcdpy.server.space.defragmentation",
    "etcdpy.server.report.counters": "etcdpy.server.core.counters",
    "etcdpy.server.report.member_log": "etcdpy.server.core.member_log",
    "etcdpy.server.space.reports": "etcdpy.server.base.space_report",
    **_into("base", "comparison_messages damage errors extension peers platform", "etcdpy.server"),
    **_into("base", "proposals renewal_batches scheduler space_report", "etcdpy.server"),
    **_into("core", "account_log counters inbox linearizable_reads member member_log", "etcdpy.server"),
    **_into("core", "origin quorum_contact state stored_id", "etcdpy.server"),
    "etcdpy.server.history": "etcdpy.server.core.history_id",
    **_into("loop", "committed_entries forwarded_proposals leader_monitor", "etcdpy.server"),
    **_into("loop", "lost_proposals raft_loop ticker", "etcdpy.server"),
    **_into("process", "descriptors exception_handler processors", "etcdpy.server"),
    **_into("repair", "damage_guard", "etcdpy.server"),
    **_into("report", "backup_settings", "etcdpy.server"),
    **_into("requests", "caller_queue downgrade lease_lists logins member_api", "etcdpy.server"),
    **_into("requests", "membership_changes", "etcdpy.server"),
    **_into("startup", "force_flag", "etcdpy.server"),
    **_into("transport", "async_transport caller forks member_follower persistent_stream", "etcdpy.client"),
    **_into("transport", "retry routes srv sync_transport token_cache", "etcdpy.client"),
    **_into("recipes", "discovery election lock lock_queue queue_item queue_keys", "etcdpy.client"),
    **_into("recipes", "queue_retries semaphore transaction unique_entry", "etcdpy.client"),
    **_into("recipes", "waiting_line work_queue", "etcdpy.client"),
    "etcdpy.client.view_arguments": "etcdpy.client.view.arguments",
    "etcdpy.client.view_changes": "etcdpy.client.view.changes",
    "etcdpy.client.view_follower": "etcdpy.client.view.follower",
    "etcdpy.client.view_session": "etcdpy.client.view.session",
    "etcdpy.client.view_snapshot": "etcdpy.client.view.snapshot",
    "etcdpy.client.watch_stream": "etcdpy.client.watch.stream",
}


def new_path(name: str) -> str | None:
    """Return the current path of a module that has moved, or None."""
    package = name
    while package and package not in MOVED:
        package = package.rpartition(".")[0]
    return MOVED[package] + name.removeprefix(package) if package else None


class OldPaths:
    """The import system's finder and loader for old paths."""

    @classmethod
    def install(cls) -> None:
        """Make this the first finder. Other finders would load a moved package's modules a second time."""
        if sys.meta_path[:1] != [cls]:
            sys.meta_path = [cls, *(finder for finder in sys.meta_path if finder is not cls)]

    @classmethod
    def find_spec(cls, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Return the spec of an old path, or None for any other name."""
        new = new_path(name)
        moved = find_spec(new) if new else None
        if moved is None:
            return None
        spec = ModuleSpec(name, cls, origin=moved.origin)  # type: ignore[arg-type]  # a class as loader
        spec.submodule_search_locations = moved.submodule_search_locations
        spec.has_location = moved.has_location
        return spec

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        """Request a placeholder, so that the import system leaves the real module's attributes alone."""

    @classmethod
    def exec_module(cls, placeholder: ModuleType) -> None:
        """Replace the placeholder with the real module, or make it forward to that module."""
        old = placeholder.__name__
        new = str(new_path(placeholder.__name__))
        if old in WARNS_ON_USE:
            vars(placeholder)["__getattr__"] = partial(_forward_attribute, old, new)
            return
        cls.install()  # pytest, for example, may have put its own finder first in the meantime
        level = 2
        frame = sys._getframe(1)
        while frame.f_globals.get("__name__", "").partition(".")[0] == "importlib" and frame.f_back:
            level += "_bootstrap" not in frame.f_code.co_filename  # `warn` skips those frames by itself
            frame = frame.f_back
        if frame.f_globals.get("__name__") != "runpy":
            warnings.warn(f"{old} is deprecated; use {new}", DeprecationWarning, stacklevel=level)
        sys.modules[old] = import_module(new)

    @staticmethod
    def get_code(name: str) -> CodeType:
        """Return the code for `python -m`."""
        spec: Any = find_spec(str(new_path(name)))
        return spec.loader.get_code(spec.name)  # type: ignore[no-any-return]


def _forward_attribute(old: str, new: str, name: str) -> object:
    """Return a public name of the module `new` with a warning (the module-level `__getattr__` of PEP 562)."""
    public = {key: value for key, value in vars(import_module(new)).items() if not key.startswith("_")}
    if name == "__all__":
        return list(public)
    if name not in public:
        raise AttributeError(f"module {old!r} has no attribute {name!r}")
    warnings.warn(f"{old}.{name} is deprecated; use {new}.{name}", DeprecationWarning, stacklevel=2)
    return public[name]
