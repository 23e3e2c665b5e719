"""The cluster that a member with `--join` may bootstrap."""

from etcdpy.config.validation import check_initial_cluster
from etcdpy.state.cluster.bootstrap import Cluster, new_cluster
lazy from etcdpy.config.settings import Config


def founding_cluster(config: Config) -> Cluster | None:
    """Return the cluster that `--initial-cluster` describes; None if this member may not bootstrap it.

    Raises:
        BootstrapError, ConfigError: the flag is invalid.
    """
    if not config.has_initial_cluster or config.is_joining or config.learner_serves_clients:
        return None
    urls_by_name = check_initial_cluster(config)
    if config.name not in urls_by_name:
        return None
    return new_cluster(urls_by_name, config.initial_cluster_token, config.name)
