"""Validates the `apply` command line together with its file."""

import os
from collections.abc import Collection, Sequence
from typing import Final

from etcdpy.client.etcdctl_settings import split_user, variable_name
from etcdpy.commands.ctl.files.prefixes import check_names, check_new_prefix, warn
from etcdpy.foundation.text_input import FileError, text_bytes
from etcdpy.operations.invocation.errors import (
    EXIT_BAD_ARGUMENTS,
    EXIT_INVALID_INPUT,
    CommandError,
    check_argument_count,
)
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.files.file_plan import FileTarget
from etcdpy.tools.files.key_file import FORMATS, NESTED_PARSERS, SYNTAXES, format_of, read_key_file, syntax_of
from etcdpy.tools.files.source import STANDARD_INPUT, source_name
lazy from etcdpy.operations.invocation.options import Options

# The formats whose names are whole keys.
_EXPORTS: Final = ("etcdctl", "consul")
ONE_KEY_ADVICE: Final = "store it as JSON or YAML in one key, with `put KEY < FILE`"


def read_target(arguments: Sequence[str], options: Options) -> FileTarget:
    """Check the command line, and return the state that it and the file describe. Raises CommandError."""
    check_argument_count(arguments, 1, "apply command needs one argument: a file, or - for standard input")
    path = arguments[0]
    prunes = options.is_set("prune")
    only_creates = options.is_set("create-only")
    if prunes and only_creates:
        raise CommandError("--prune and --create-only cannot be set at the same time", EXIT_BAD_ARGUMENTS)
    if path == STANDARD_INPUT:
        check_needs_no_input(options)
    format_name = _choose_format(path, options)
    file = read_key_file(
        path, format_name, _choose_syntax(path, format_name, options), options.number("document")
    )
    name = source_name(path)
    prefix = text_bytes(options.text("dest-prefix")) if "dest-prefix" in options.given else file.prefix
    if prefix is None:
        raise CommandError(
            f"{name}: the field prefix is missing; add it, or pass --dest-prefix", EXIT_INVALID_INPUT
        )
    if not prefix and b"" in file.values:
        problem = "the name and the prefix are both empty, and a key cannot be"
        raise CommandError(f"{name}: {FileError(file.empty_name_line, problem)}", EXIT_INVALID_INPUT)
    deletes = prunes and not options.is_set("check")
    if deletes and not prefix:
        raise CommandError(
            "--prune needs a prefix; an empty one would delete all other keys", EXIT_BAD_ARGUMENTS
        )
    if deletes and not file.values:
        problem = "--prune would delete the whole prefix; use `del --prefix` for that"
        raise CommandError(f"{name} has no keys, so {problem}", EXIT_INVALID_INPUT)
    if prunes and format_name in _EXPORTS:
        _check_keeps_originals(file.values, prefix)
    check_new_prefix(file.prefix, prefix, file.values, options)
    for problem in file.warnings:
        warn(problem)
    is_tree = format_name == "tree"
    if is_tree and file.warnings:
        if options.is_set("exact"):
            problem = f"{name} would not read back from a tree, so --exact refuses it"
            raise CommandError(f"{problem}; {ONE_KEY_ADVICE}", EXIT_INVALID_INPUT)
        warn(f"a program can get other settings than the file has; {ONE_KEY_ADVICE}")
    check_names(file, prefix, options)
    return FileTarget(prefix, file, prunes, only_creates, is_tree, options.is_set("exact"))


def _check_keeps_originals(keys: Collection[bytes], prefix: bytes) -> None:
    """Raise CommandError if `--prune` would delete a key of an export, as when the prefix is its source."""
    for key in keys:
        if key.startswith(prefix) and key.removeprefix(prefix) not in keys:
            raise CommandError(
                f"--dest-prefix and --prune would write {key_label(key)} to {key_label(prefix + key)}, and "
                "delete the original; leave out both flags, or use a file from `dump`",
                EXIT_BAD_ARGUMENTS,
            )


def _choose_format(path: str, options: Options) -> str:
    """Return the file's format. Raise CommandError if it is unknown or needs `--dest-prefix`."""
    name = options.text("format") or format_of(path)
    if name not in FORMATS:
        problem = f"--format must be one of {', '.join(FORMATS)}; tree is nested YAML, JSON or TOML"
    elif "document" in options.given and (name not in NESTED_PARSERS or options.number("document") < 1):
        problem = "--document needs --format=tree or traefik, and counts from 1"
    elif options.is_set("exact") and name != "tree":
        problem = "--exact needs --format=tree"
    elif name == "dump" or "dest-prefix" in options.given:
        return name
    elif name not in _EXPORTS:
        example = "traefik/" if name == "traefik" else "/app/"
        problem = f"--format={name} needs a prefix for the names, such as --dest-prefix={example}"
    elif options.is_set("prune"):
        problem = "--prune needs --dest-prefix, because an export does not say which prefix it covers"
    else:
        return name
    raise CommandError(problem, EXIT_BAD_ARGUMENTS)


def _choose_syntax(path: str, format_name: str, options: Options) -> str:
    """Return the file's syntax, or "" if the format needs none. Raises CommandError."""
    syntax = options.text("syntax") or syntax_of(path, format_name)
    known = SYNTAXES.get(format_name, ())
    if syntax in known or not (syntax or format_name in NESTED_PARSERS):
        return syntax
    choices = " or ".join(f"--syntax={name}" for name in known)
    if syntax:
        raise CommandError(f"--format={format_name} takes {choices or 'no --syntax'}", EXIT_BAD_ARGUMENTS)
    problem = f"{source_name(path)} has no suffix .yaml, .json or .toml; pass {choices}"
    raise CommandError(problem, EXIT_BAD_ARGUMENTS)


def check_needs_no_input(options: Options) -> None:
    """Raise CommandError if the command would have to read an answer or a password from standard input."""
    if not any(map(options.is_set, ("yes", "dry-run", "check"))):
        raise CommandError("`apply -` cannot ask; pass --yes, --dry-run or --check", EXIT_BAD_ARGUMENTS)
    user, password, token = (
        options.text(name) or os.environ.get(variable_name(name), "")
        for name in ("user", "password", "auth-jwt-token")
    )
    if user and not token and split_user(user, password)[1] is None:
        raise CommandError("`apply -` cannot ask for a password; set ETCDCTL_PASSWORD", EXIT_BAD_ARGUMENTS)
