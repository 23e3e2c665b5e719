"""The logic of the commands that `etcdpyctl` has beyond etcdctl's, such as `apply`, `rollback` and `kube`.

This package reads no flags and prints no results; `commands.ctl` does both, in folders with the same names.
It uses only etcd's API, so it also works with etcd. The parts, from the top:

    access              the users, roles and permissions of `auth dump` and `auth apply`
    rollback, transfer  fill the plans of `rollback --revert`, and of `cp` and `mv`
    lost_writes         finds the writes that a failover has dropped; only this part needs a cluster of etcdpy
    switchover          changes which members vote
    files               reads and writes the files of `apply` and `dump`
    kube                decodes the objects of Kubernetes, and decides which deleted ones to create again
    changes             a plan of writes, and the transactions that carry it out
    history             reads the keys and the events of past revisions
    range_pages         reads a prefix in small pages
    resuming_watch      a watch that exposes the server's raw responses
    client, wording     what all of these need of a connection; words that their messages share

Start with `changes`.
"""
