# Scrapes the members of ../kubernetes/etcd.yaml and loads the alerts.
#
# For other members, replace dns_sd_configs with static_configs that list their addresses, for example
# `- targets: ["10.0.0.1:2381", "10.0.0.2:2381"]`, and start them with --listen-metrics-urls=http://ADDRESS:2381.
# The alerts expect one job for each cluster, whose name contains "etcd".
rule_files:
- alerts.yml
scrape_configs:
- job_name: etcd
  dns_sd_configs:
  # Returns the name of each pod, also while it is not ready.
  - names: [_metrics._tcp.etcd.etcd.svc.cluster.local]
    type: SRV
