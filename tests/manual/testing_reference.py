"""Makes the reference of `etcdpy.testing`, with its pytest plugin and its command."""

import argparse
import inspect
import re
from annotationlib import Format, get_annotations
from types import SimpleNamespace

from etcdpy.testing import cluster, firewall, namespaces, ports, pytest_plugin, servers, starter
from tests.manual.docstrings import describe_class, describe_function, docstring, error_tree
from tests.manual.markdown import table

INTRODUCTION = """\
The pytest plugin, and the public names of the modules in `etcdpy.testing`. \
[Test with real servers](../program/testing.md) shows them at work."""
PUBLIC = {
    servers: ("Servers", "Etcd"),
    cluster: ("Cluster", "ClusterMember", "MemberFailed", "NoLeaderFound"),
    firewall: firewall.__all__,
    namespaces: ("Network", "Namespace", "is_available", "NetworkError"),
    ports: ("free_ports",),
    starter: ("Starter", "StartedProcess", "can_fork", "StarterFailed"),
}
RETURNED_ONLY = (servers.Etcd, starter.StartedProcess)


def parts():
    """Yield the paragraphs of the page."""
    yield INTRODUCTION
    rows = [
        (f"`{module.__name__}`", ", ".join(f"`{name}`" for name in names)) for module, names in PUBLIC.items()
    ]
    yield table(("module", "names"), rows)
    yield from _plugin()
    yield from _command()
    public = [getattr(module, name) for module, names in PUBLIC.items() for name in names]
    classes = list(filter(inspect.isclass, public))
    errors = [kind for kind in classes if issubclass(kind, Exception)]
    for kind in classes:
        if kind not in errors:
            yield from describe_class(kind, is_created_by_users=kind not in RETURNED_ONLY)
    yield "## Functions"
    for function in public:
        if function not in classes:
            yield from describe_function(function.__name__, function)
    yield "## Exceptions"
    yield "\n".join(error_tree(errors))


def _plugin():
    yield "## pytest"
    fixtures = [inspect.unwrap(value) for value in vars(pytest_plugin).values() if _is_fixture(value)]
    rows = [
        (f"`{fixture.__name__}`", _yielded_type(fixture), " ".join(docstring(fixture, fixture.__name__)))
        for fixture in fixtures
    ]
    yield table(("fixture", "type", "meaning"), rows)
    rows = []

    def add_option(name, *, metavar, help, **_):
        rows.append((f"`{name}={metavar}`", help))

    def add_marker(_, line):
        signature, _, meaning = line.partition(": ")
        rows.append((f"`@pytest.mark.{signature}`", meaning))

    pytest_plugin.pytest_configure(SimpleNamespace(addinivalue_line=add_marker))
    pytest_plugin.pytest_addoption(SimpleNamespace(getgroup=lambda *_: SimpleNamespace(addoption=add_option)))
    yield table(("marker or option", "meaning"), rows)


def _is_fixture(value):
    return hasattr(value, "_fixture_function_marker")


def _yielded_type(fixture):
    return re.sub(r"Iterator\[(.*)\]", r"`\1`", get_annotations(fixture, format=Format.STRING)["return"])


def _command():
    """The layout of argparse's own help depends on the version of Python and on the terminal."""
    parser = cluster._parser()
    yield f"## {parser.prog}"
    yield from docstring(cluster.main, parser.prog)
    actions = [action for action in parser._actions if action.default is not argparse.SUPPRESS]
    rows = [(f"`{', '.join(action.option_strings) or action.dest}`", action.help) for action in actions]
    yield table(("argument", "meaning"), rows)
