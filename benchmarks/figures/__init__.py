"""Measures rates and latencies beside etcd, and writes them into docs/performance.md."""
