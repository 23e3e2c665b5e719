"""Decodes the objects of Kubernetes, and decides which deleted ones to create again.

layout, kinds       the key of an object; the kinds that a user can name
objects             reads an object's metadata; `documents` decodes protobuf, JSON and CBOR
compression         expands a compressed value
deletions           pure: pairs deletion marks with deletions, and groups what went together
selection           pure: what belongs to an object, and the order of writes
decision            pure: which objects to create, and why the others are left out; read it first
remedies            the commands for what an undelete cannot do, such as repairing a Helm release
live, pending       read the present objects; predict which of them a deletion is about to remove
ownership           keeps other tools away from the keys of Kubernetes
"""
