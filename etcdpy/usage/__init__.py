"""What fills a database: sums by prefix, the report, and advice on what frees space.

A member fills the report from its store. For etcd, `etcdpyctl usage` fills it from range requests.
"""
