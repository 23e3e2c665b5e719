"""Measures three members under Kubernetes: `cases` has the loads, and `kubernetes` the control plane."""
