"""Database space usage: sizes by key prefix, the usage report, and advice on freeing space.

An etcdpy member builds the report from its store. For etcd, `etcdpyctl usage` builds it from Range requests.
"""
