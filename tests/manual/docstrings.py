"""Describes classes and functions in Markdown, from their signatures and docstrings."""

import ast
import dataclasses
import inspect
import re
import sys
import textwrap
from annotationlib import Format
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Literal, get_args, get_origin

from tests.manual.markdown import block

SIGNATURE_WIDTH = 100


def describe_class(kind, title="", *, is_created_by_users=False, public_bases=(), internal=()):
    """Yield the paragraphs about a class.

    Args:
        is_created_by_users: whether its constructor is public.
        public_bases: the base classes that have their own sections, with their members.
        internal: the members that only etcdpy calls.
    """
    name = kind.__name__
    yield f"## {title or name}"
    if dataclasses.is_dataclass(kind):
        fields = [one for one in _definition(kind).body if isinstance(one, ast.AnnAssign)]
        texts = [_with_choices(_field(one), kind) for one in fields if not one.target.id.startswith("_")]
        yield _block(_call_text(name, texts))
    elif is_created_by_users:
        yield _block(_call_text(name, _parameters(kind.__init__)))
    yield from docstring(kind, name)
    if fields := list(_documented_fields(kind)):
        yield "\n".join(fields)
    inherited = {one for base in public_bases for one in base.__mro__}
    owners = [one for one in kind.__mro__ if one.__module__.startswith("etcdpy.") and one not in inherited]
    for base in owners[1:]:
        if base.__name__.startswith("Base") and base.__doc__:
            # A common base of twins describes their attributes and rules after its first sentence.
            yield from _paragraphs(
                re.sub(r"(?s)^.*?\.\s*(?=\n\n|\s[A-Z]|$)", "", inspect.getdoc(base), count=1)
            )
    members = {member: one for owner in reversed(owners) for member, one in vars(owner).items()}
    for member, one in sorted(members.items()):
        if member.startswith("_") or member in internal or inspect.ismemberdescriptor(one):
            continue
        if isinstance(one, property):
            yield f"### {name}.{member}"
            yield _block(f"{member}: {ast.unparse(_definition(one.fget).returns)}")
            yield from docstring(one, f"{name}.{member}")
        elif hasattr(one, "__wrapped__") or inspect.isfunction(one):
            yield from describe_function(f"{name}.{member}", one)


def describe_function(title, member):
    function = inspect.unwrap(member)
    definition = _definition(function)
    result = ast.unparse(definition.returns)
    prefix = ""
    if any("contextmanager" in ast.unparse(decorator) for decorator in definition.decorator_list):
        result = result.replace("Iterator", "ContextManager")
    elif function is not member or "__signature__" in vars(member):  # one of the decorators of `sync_async`
        result = re.sub(r"^(?:Key)?Operation\[(.*)\]$", r"\1", result)
        result = re.sub(r" \| Async\w+", "", result.replace("AsyncIterator", "Iterator"))
    elif isinstance(definition, ast.AsyncFunctionDef):
        prefix = "async "
    yield f"### {title}"
    yield _block(f"{prefix}{_call_text(title.rpartition('.')[2], _parameters(function))} -> {result}")
    yield from docstring(function, title)


def _parameters(function):
    """Return the parameters as they are written, but with the values of the constants in their defaults."""
    texts = []
    for one in inspect.signature(function, annotation_format=Format.STRING).parameters.values():
        if one.name in ("self", "cls"):
            continue
        if one.kind is one.KEYWORD_ONLY and not any(text.startswith("*") for text in texts):
            texts.append("*")
        stars = {one.VAR_POSITIONAL: "*", one.VAR_KEYWORD: "**"}.get(one.kind, "")
        default = "" if one.default is one.empty else f" = {_default(one.default)}"
        texts.append(f"{stars}{one.name}: {_with_choices(one.annotation, function)}{default}")
    return texts


def _default(value):
    """Return the text of a default value, without what differs between machines or runs."""
    return "..." if inspect.isfunction(value) else repr(value).replace(repr(sys.executable), "sys.executable")


def _with_choices(annotation, owner):
    """Replace each name of a `Literal` type with its choices."""

    def expand(name):
        found = getattr(sys.modules[owner.__module__], name[0], None)
        return " | ".join(map(repr, get_args(found))) if get_origin(found) is Literal else name[0]

    return re.sub(r"\w+", expand, annotation)


def _documented_fields(kind):
    """Yield a list item for each public field that has its own docstring."""
    for field, after in pairwise(_definition(kind).body):
        if isinstance(field, ast.AnnAssign) and isinstance(after, ast.Expr) and field.target.id[0] != "_":
            yield _item(f"{field.target.id}: {' '.join(after.value.value.split())}")


def _field(node):
    is_quoted = isinstance(node.annotation, ast.Constant)
    text = f"{node.target.id}: {node.annotation.value if is_quoted else ast.unparse(node.annotation)}"
    default = node.value
    if isinstance(default, ast.Call):  # `field(...)`
        default = next((one.value for one in default.keywords if one.arg == "default"), None)
    return text if default is None else f"{text} = {ast.unparse(default)}"


def _call_text(name, parameters):
    line = f"{name}({', '.join(parameters)})"
    return line if len(line) <= SIGNATURE_WIDTH else f"{name}(\n    " + ",\n    ".join(parameters) + ",\n)"


def error_tree(errors, brief=(), base=Exception, indent=""):
    """Yield a nested list of the exceptions, each below its base. Those in `brief` get one paragraph."""
    for one in sorted(errors, key=lambda one: one.__name__):
        if next((parent for parent in one.__mro__[1:] if parent in errors), Exception) is base:
            builtin = [f" (a `{b.__name__}`)" for b in one.__bases__ if b not in (*errors, Exception)]
            text = list(docstring(one, one.__name__))[: 1 if one in brief else None]
            lines = [line.removeprefix("- ") for part in text for line in part.splitlines()]
            yield f"{indent}- `{one.__name__}`{''.join(builtin)}: {' '.join(lines)}"
            yield from error_tree(errors, brief, one, indent + "  ")


def docstring(described, title):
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
    return block(text, "python")


def _definition(described):
    """Return the syntax tree of a class or function; for an overloaded one, that of the implementation."""
    return _definitions(described.__module__)[described.__qualname__]


@cache
def _definitions(module):
    found = {}
    for node in ast.parse(Path(sys.modules[module].__file__).read_text()).body:
        if hasattr(node, "name") and not isinstance(node, ast.TypeAlias):
            found[node.name] = node
            found |= {f"{node.name}.{one.name}": one for one in node.body if hasattr(one, "name")}
    return found
