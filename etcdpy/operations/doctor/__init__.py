"""Diagnoses a cluster of etcdpy or etcd members, for `etcdpyctl doctor` and the console.

Many faults cannot be seen from one member: each side of a split cluster calls itself healthy. So doctor is a
client that first collects facts from all members, and then judges them together. A check that could not run
is reported as skipped, never as passed.

    gathering, visits    the order of the examination (read this first); the requests to one member
    sources, sockets     how a member is queried: by gRPC; by HTTP and TLS handshakes
    urls                 which advertised URLs may get the token
    observations         the collected facts; `metrics` parses those from /metrics
    rules/               pure functions that turn observations into findings, one file per topic
    accounts             reads the users and roles of each member
    report, pages        the findings and their JSON; the manual page of each finding
    connection, causes   why an endpoint is unreachable; the explanation and remedy of each cause
"""
