"""The `etcdpyutl` command, a work-alike of `etcdutl`: maintains the data files of stopped members."""

from etcdpy.systems import NEEDS_UNIX, is_unix

if not is_unix():
    raise SystemExit(NEEDS_UNIX.format("etcdpyutl"))
