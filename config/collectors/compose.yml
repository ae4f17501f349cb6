# Prometheus for the five nodes of compose.yaml: prometheus.yml with their addresses on the `watch` network.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - gossipd.rules.yml

# The alerts reach nobody until you name an Alertmanager; see "Alertmanager and PagerDuty" in docs/METRICS.md.
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["HOST:9093"]

scrape_configs:
  - job_name: gossipd
    static_configs:
      - targets:
          - 172.30.1.11:5101
          - 172.30.1.12:5101
          - 172.30.1.13:5101
          - 172.30.1.14:5101
          - 172.30.1.15:5101
