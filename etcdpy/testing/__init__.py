"""Real server processes for any project's tests.

    pytest_plugin  the fixtures `etcd`, `etcd_client`, `etcd_cluster` and `etcd_servers`
    servers        temporary servers and clusters behind the fixtures; also works without pytest
    cluster        starts, kills and pauses member processes; also `python -m etcdpy.testing.cluster`
    starter        forks members from a process that has already imported the server
    ports          finds and reserves free ports
    namespaces     gives each member a network namespace, which `namespace_program` keeps alive
    firewall/      iptables rules, partitions, packet loss and delays

Invariants:

- pytest loads the plugin in every project that has etcdpy installed. The plugin and this file therefore
  import nothing else from etcdpy until a test uses a fixture.
- Each test gets new servers. A forked member does not outlive its starter, even if the tests are killed.
- `namespaces` leaves the host's network unchanged.

Start with `cluster.py`.
"""
