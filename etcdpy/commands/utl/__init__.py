"""The `etcdpyutl` command, which is compatible with `etcdutl` and works on the files of stopped members."""

from etcdpy.foundation.systems import NEEDS_UNIX, is_unix

if not is_unix():
    raise SystemExit(NEEDS_UNIX.format("etcdpyutl"))
