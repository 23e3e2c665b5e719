"""The web console: a browser UI that shows the keys, their history and the cluster.

The pages are in `static`. They call the JSON gateway with the permissions of the signed-in user. The modules
in this package serve those files and add what the gateway lacks: the versions of a key, the member's recent
activity, a breakdown of database usage, and RPCs to other members.
"""
