"""`--join`: a member without data bootstraps a cluster, adds itself to one, or replaces its former self.

`survey` collects what the other members report, `decision` chooses the next step, and `joiner` executes it.
`cluster_api` sends requests to client ports, `waiting_port` serves the peer port until the member starts, and
`addresses` validates URLs. All state is kept in the cluster, so the process can be killed at any time.

`force_check` reuses the peer port and the founding reports to refuse a leftover `--force-new-cluster`.
"""
