"""Generates shell completion scripts for bash, zsh, fish and PowerShell from the command tree.

Each script embeds a table of the words that may follow each command, so that completion does not need to
start Python.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from etcdpy.commands.commandline.parser import Command, UsageError

SHELLS: Final = ("bash", "zsh", "fish", "powershell")


def completion_script(root: Command, shell: str) -> str:
    """Return a program's completion script for `shell`, which must be one of `SHELLS`."""
    match shell:
        case "bash":
            return _bash(root)
        case "zsh":
            return "autoload -U +X bashcompinit && bashcompinit\n" + _bash(root)
        case "fish":
            return _fish(root)
        case _:
            return _powershell(root)


def parse_shell(root: Command, arguments: Sequence[str]) -> str:
    """Return the shell named in the arguments of the `completion` command. Raises UsageError."""
    command = root.child("completion")
    if len(arguments) != 1:
        raise UsageError(f"accepts 1 arg(s), received {len(arguments)}", command)
    if arguments[0] not in SHELLS:
        raise UsageError(f'invalid argument "{arguments[0]}" for "{root.name} completion"', command)
    return arguments[0]


def _paths(command: Command, words: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Command]]:
    """Yield `(path, command)` for this command and all of its subcommands, recursively."""
    yield words, command
    for child in command.commands:
        yield from _paths(child, (*words, child.name))


def _completions(root: Command, command: Command) -> list[str]:
    """Return the subcommands and flags that may follow a command."""
    flags = [f"--{flag.name}" for flag in (*command.flags, *root.flags)]
    return [child.name for child in command.commands] + sorted({*flags, "--help"})


def _bash(root: Command) -> str:
    function = f"_{root.name}_complete"
    cases = [
        f"        '{' '.join(words)}') next='{' '.join(_completions(root, command))}' ;;"
        for words, command in _paths(root)
    ]
    names = sorted({" ".join(words) for words, _ in _paths(root) if words})
    known = "|".join(f"'{name}'" for name in names)
    return "\n".join(
        [
            f"{function}() {{",
            "    local path='' word next='' index",
            "    for ((index = 1; index < COMP_CWORD; index++)); do",
            '        word="${COMP_WORDS[index]}"',
            '        case "${path:+$path }$word" in',
            f'            {known}) path="${{path:+$path }}$word" ;;',
            "        esac",
            "    done",
            '    case "$path" in',
            *cases,
            "    esac",
            '    mapfile -t COMPREPLY < <(compgen -W "$next" -- "${COMP_WORDS[COMP_CWORD]}")',
            "}",
            f"complete -o default -F {function} {root.name}",
            "",
        ]
    )


def _fish(root: Command) -> str:
    lines = []
    for words, command in _paths(root):
        seen = " ".join(f"__fish_seen_subcommand_from {word};" for word in words).replace("; _", "; and _")
        when = seen.rstrip(";") or "__fish_use_subcommand"
        lines += [
            f"complete -c {root.name} -f -n '{when}' -a {child.name} -d {_single_quoted(child.short)}"
            for child in command.commands
        ]
        lines += [
            f"complete -c {root.name} -n '{when}' -l {flag.name} -d {_single_quoted(flag.help)}"
            for flag in (command.flags if words else ())
        ]
    lines += [f"complete -c {root.name} -l {flag.name} -d {_single_quoted(flag.help)}" for flag in root.flags]
    return "\n".join(lines) + "\n"


def _powershell(root: Command) -> str:
    table = [
        f"        '{' '.join(words)}' = '{' '.join(_completions(root, command))}'"
        for words, command in _paths(root)
    ]
    return "\n".join(
        [
            f"Register-ArgumentCompleter -Native -CommandName {root.name} -ScriptBlock {{",
            "    param($wordToComplete, $commandAst, $cursorPosition)",
            "    $next = @{",
            *table,
            "    }",
            "    $path = ''",
            "    foreach ($element in ($commandAst.CommandElements | Select-Object -Skip 1)) {",
            "        if ($element.Extent.EndOffset -ge $cursorPosition) { break }",
            '        $longer = "$path $element".Trim()',
            "        if ($next.ContainsKey($longer)) { $path = $longer }",
            "    }",
            "    $next[$path] -split ' ' | Where-Object { $_ -like \"$wordToComplete*\" } | ForEach-Object {",
            "        [System.Management.Automation.CompletionResult]::new($_, $_, 'ParameterValue', $_)",
            "    }",
            "}",
            "",
        ]
    )


def _single_quoted(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"
