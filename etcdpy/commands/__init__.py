"""The programs that users run. They parse arguments, call the parts below, and print the results.

    cli             `etcdpy`: reads the configuration and runs a member through `etcdpy.embed`
    container       the image's entry point, which prepares the environment for `cli`
    config_check    `etcdpy --check-config`
    proxy           `etcdpy gateway` and `etcdpy grpc-proxy`
    ctl             `etcdpyctl`, which talks to a running cluster through `etcdpy.client`
    utl             `etcdpyutl`, which works on the files of a stopped member, snapshots and backups
    commandline     the parser, help pages, tables and progress lines that these programs share

Flags, output formats and exit codes are those of etcd's programs, because scripts depend on them. Commands
import their code only when they run, to keep startup fast. Nothing outside this package imports it.

Start with `cli.py` for the server, or with the command table in `ctl/commands.py`.
"""
