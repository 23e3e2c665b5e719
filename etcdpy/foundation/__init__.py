"""Shared utilities that the standard library lacks. Nothing here depends on the rest of etcdpy.

    fsync           durable files and directories; the only module that calls fsync
    paths           asks whether a path exists, without taking an error for "no"
    read_errors     recognizes a block that the disk cannot read
    private_files   files that only their owner can read
    memory          the memory limit of the process, including cgroups
    collector       hides large data from the garbage collector
    metrics         histograms and the Prometheus text format
    durations       Go's syntax for durations
    key_prefixes    the end of the keys with a prefix
    text_input      encodings, quotes and lists in user input
    env_file        the parser of `.env` files
    yaml_events     the parser of all YAML, its limits, and the remedies for its errors
    yaml_input      turns its events into `tokens`; `yaml_aliases` expands them
    advice          what errors say about data that cannot be used
    escaping        makes untrusted text safe to print
    similar_names   the name that a mistyped one stands for
    redaction       removes passwords from URLs and messages
    addresses       splits and joins `host:port`
    repeats         limits how often an event is logged
    periodic        periodic actions that share one timer
    threads         blocking work that must not delay the exit
    systems         the differences between operating systems
    standard_streams  their encoding, and replacements for those that are closed
    interruption    cleanup when a signal ends a tool
    compilation     chooses between compiled modules and their sources
    installation    the commands that install a missing package

A module that only one package uses belongs in that package, not here. This file must import nothing, because
it is loaded before `compilation` chooses between compiled modules and sources.
"""
