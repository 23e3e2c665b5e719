"""The programs that users run. They parse arguments, call into other packages, and print the results.

    cli             `etcdpy`: reads the configuration and runs a member through `etcdpy.embed`
    quiet_log       its log on a terminal if it has no settings; `failed_start` explains a failure there
    container       the image's entry point, which prepares the environment for `cli`
    container_*     three programs that `docker-compose.yml` and its scripts run by these names
    config_check    `etcdpy --check-config`
    proxy           `etcdpy gateway` and `etcdpy grpc-proxy`
    ctl             `etcdpyctl`, which talks to a running cluster through `etcdpy.client`
    utl             `etcdpyutl`, which works on the files of a stopped member, snapshots and backups
    commandline     the parser, help pages and tables that these programs share

Flags, output formats and exit codes match those of etcd, because scripts depend on them. Commands
import their code only when they run, to keep startup fast. No other package imports this one.

Start with `cli.py` for the server, or with the command table in `ctl/commands.py`.
"""

from etcdpy.foundation.standard_streams import open_missing_streams

# If standard input, output or error is closed, the next file to be opened gets its descriptor. Prevent that
# here: every program imports this package first, so no library has opened a file yet.
open_missing_streams()
