"""Finds what is wrong with a cluster of etcdpy or etcd, for `etcdpyctl doctor` and the console.

`gathering` collects `observations`, and `rules` turns them into a `report` without any input or output.
`connection` explains why an endpoint cannot be reached.
"""
