"""The inputs of `apply --format`. Each is validated whole before the command connects to a cluster.

content     the result and the limits of all formats; read it first
dump_fields the format of `dump`
tree        nested YAML, JSON or TOML
traefik     a tree with the keys that Traefik's etcd provider needs
folder      one key for each file
exports     the output of `etcdctl get -w json` and `consul kv export`
"""
