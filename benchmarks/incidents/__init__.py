"""Incidents on three members of etcdpy and of etcd, and what other clients suffer during them."""
