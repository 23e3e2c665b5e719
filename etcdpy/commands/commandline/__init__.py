"""Shared by `etcdpyctl` and `etcdpyutl`: command-line parser, help pages, completion scripts, errors."""
