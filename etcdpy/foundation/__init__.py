"""What the standard library lacks and several parts need. Nothing here depends on the other parts.

    fsync           durable files and directories; the only module that calls fsync
    memory          the memory limit of the process, including cgroups
    metrics         histograms and the Prometheus text format
    durations       Go's syntax for durations
    text_input      encodings, quotes and lists in user input
    escaping        makes untrusted text safe to print
    redaction       removes passwords from URLs and messages
    systems         which features run on this operating system
    interruption    cleanup when a signal ends a tool
    compilation     chooses between compiled modules and their sources
    deprecated      the Python names of earlier releases
    moved_modules   the module paths of earlier releases

A module with a single user belongs next to that user, not here. This file must import nothing, because it is
loaded before `compilation` makes its choice.
"""
