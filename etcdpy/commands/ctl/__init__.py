"""The `etcdpyctl` command, which is compatible with `etcdctl`. Each group of subcommands has a module."""
