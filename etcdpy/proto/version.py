"""The version of this package, and the etcd version that members report."""

__version__ = "0.12.0"

# The compatible etcd release, as reported in Status, `/version` and the X-Server-Version header.
ETCD_VERSION = "3.7.5"
# The lowest supported cluster version (header X-Min-Cluster-Version).
MIN_CLUSTER_VERSION = "3.0.0"
