"""Database space usage: sizes by key prefix, the usage report, and advice on freeing space.

An etcdpy member builds the report from its store. For etcd, `etcdpyctl usage` builds it from Range requests.

    sums         sizes by prefix, and the largest prefixes and keys
    advice       what to do to free space, and the report's limitations
    json_report  the report as JSON
    labels       keys as text that is safe to display
"""

from typing import Final

# The size of the report of `etcdpyctl usage`. The advice names a prefix among its rows.
DEPTH_DEFAULT: Final = 2
PREFIXES_DEFAULT: Final = 20
