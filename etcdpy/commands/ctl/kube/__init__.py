"""`etcdpyctl kube`, which finds deleted Kubernetes objects and creates them again with their old bytes.

undelete, deleted   the two commands; read `undelete` first. `request` checks their command lines
layout, kinds       the key of an object; the kinds that a user can name
objects             reads an object's metadata; `documents` decodes protobuf, JSON and CBOR
compression         expands a compressed value
deletions           pure: pairs deletion marks with deletions, and groups what went together
selection           pure: what belongs to an object, and the order of writes
decision            pure: which objects to create, and why the others are left out
search              finds deletions in the cluster's history; `archive` and `snapshot` do so in a backup
past, span, live    read the objects before one deletion, those before several, and the present ones
disks               warns about volumes that are about to be erased
remedies, reverts   the commands for what `undelete` cannot do: repair a Helm release, or change an object
controllers         finds out whether the controller manager is running
report              the preview and the result of `undelete`
in_history          what `history` adds for these keys; `in_rollback` guards `rollback`
"""
