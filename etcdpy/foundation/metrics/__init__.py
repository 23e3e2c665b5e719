"""Histograms and metric output in the Prometheus text format.

Each package keeps its own counters: plain integers, and `Histogram` for sizes and durations. There is no
registry and no lock. On a scrape, the values are collected into `Family` objects, and `exposition` formats
them.

`prometheus_client` is not used, for two reasons. It ties the metric type to the `_total` suffix, a convention
that etcd does not follow. It is also slow: formatting a thousand series would delay all requests.
"""

from etcdpy.foundation.metrics.exposition import CONTENT_TYPE, Family, exposition, labels
from etcdpy.foundation.metrics.histogram import Histogram, doubling

__all__ = ["CONTENT_TYPE", "Family", "Histogram", "doubling", "exposition", "labels"]
