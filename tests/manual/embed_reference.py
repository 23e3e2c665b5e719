"""Makes the reference of `etcdpy.embed`."""

from annotationlib import Format, get_annotations

from etcdpy import embed
from etcdpy.config.flags import FLAGS
from tests.manual.docstrings import describe_class, describe_function, docstring, error_tree
from tests.manual.markdown import table

INTRODUCTION = """\
The public names of `etcdpy.embed`, which runs a member inside your own program. \
[The testing page](../program/testing.md) has an example.

The objects in `Server.member`, `Server.backup` and `Server.peers` are internal."""


def parts():
    """Yield the paragraphs of the page."""
    yield INTRODUCTION
    yield "## Functions"
    for function in (embed.member, embed.start, embed.run):
        yield from describe_function(function.__name__, function)
    yield from describe_class(embed.Server)
    yield from describe_class(embed.Logger, is_created_by_users=True, internal=("describe_gap",))
    yield from _config()
    yield "## Exceptions"
    yield "To catch every expected failure of a start, write `except StartError`. That tuple includes:"
    yield "\n".join(error_tree([embed.ConfigError, embed.StartFailed]))


def _config():
    yield "## Config"
    yield from docstring(embed.Config, "Config")
    yield from describe_function("Config.for_test", embed.Config.for_test.__func__)
    yield "### Settings"
    yield "Each setting is a keyword argument and an attribute. It has the meaning of [its flag](etcdpy.md)."
    yield "`etcdpy.state.cluster.urls.Url.parse(text)` makes a `Url`."
    types = {}
    for base in embed.Config.__mro__:
        types |= get_annotations(base, format=Format.STRING)
    rows = [
        (f"`{flag.attribute}`", f"`{types[flag.attribute]}`", f"`--{flag.name}`") for flag in FLAGS.values()
    ]
    yield table(("setting", "type", "flag"), rows)
