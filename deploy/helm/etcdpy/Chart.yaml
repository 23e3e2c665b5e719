apiVersion: v2
name: etcdpy
description: An etcd-compatible cluster whose members join, replace and repair themselves
type: application
version: 0.12.0
appVersion: 0.12.0
keywords: [etcd, key-value, raft]
