"""`etcdpyctl kube`, which finds deleted Kubernetes objects and creates them again. See `tools.kube`.

undelete, deleted   the two commands; read `undelete` first. `request` checks their command lines
search              finds deletions in the source that the flags name: the history, `archive` or `snapshot`
past, span          read the objects before one deletion from that source, and those before several
disks               warns about volumes that are about to be erased
reverts             the commands that change an object, which `undelete` cannot do
controllers         finds out whether the controller manager is running, and asks the user to stop it
report              the preview and the result of `undelete`
in_history          what `history` adds for these keys; `in_rollback` guards `rollback`
"""
