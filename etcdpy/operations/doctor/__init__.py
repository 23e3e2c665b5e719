"""Diagnoses a cluster of etcdpy or etcd members, for `etcdpyctl doctor` and the console.

`gathering` collects `observations`, and `rules` turns them into a `report` without any I/O. `connection`
explains why an endpoint is unreachable.
"""
