"""`--join`: a member without data bootstraps a cluster, adds itself to one, or replaces its former self.

All state is kept in the cluster, so the process can be killed at any time. `decision` has the table of states
and transitions; read it first.

    decision      chooses the next step, as a pure function
    survey        collects what the other members report
    joiner        executes the steps, and later requests the promotion
    cluster_api   sends requests to client ports, through `etcdpy.client`
    waiting_port  serves the peer port until the member starts
    addresses     detects URLs that other members cannot use
    founding      the cluster that `--initial-cluster` describes
    rehearsal     checks that a running member could join again
    lost_vote     lets a promoted read replica replace itself as a voter
    archive_check refuses to bootstrap beside a backup that has data
    force_check   refuses a leftover `--force-new-cluster`
"""
