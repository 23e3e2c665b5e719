"""The version of this package, and the etcd version that members report."""

__version__ = "0.4.0"

# The etcd release that etcdpy is compatible with: in Status, `/version` and the header X-Server-Version.
ETCD_VERSION = "3.7.5"
# The lowest supported cluster version (header X-Min-Cluster-Version).
MIN_CLUSTER_VERSION = "3.0.0"
