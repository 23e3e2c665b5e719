"""Shared by `etcdpyctl`, `etcdpyutl` and the proxies. The server's flags are in `etcdpy.config`.

parser          commands, flags and their parsing, with the syntax and errors of Go's cobra
archive_flags   the flags that select an archive and a moment in it
programs        which program has each command
slips           what a mistyped flag or command probably stands for
plain_lines     log lines for a terminal
help            help pages and usage errors
completion      shell completion scripts
go_text         numbers, quoted strings and JSON in Go's formats
table           tables with and without borders
version         the output of `version`
"""
