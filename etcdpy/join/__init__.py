"""`--join`: a member without data founds a cluster, adds itself to one, or replaces its former self.

`survey` collects what other members report, `decision` chooses the next step from that, and `joiner` takes
it. `cluster_api` sends the requests to client ports, and `waiting_port` serves the peer port until the member
exists. `addresses` checks URLs. No step leaves state behind except in the cluster, so the process can be
killed at any time.

`force_check` uses the same port and reports before a start with a leftover `--force-new-cluster`.
"""
