# Prometheus for gossipd: scrapes the nodes and evaluates the alert rules in this directory.
#
#     python gossipd.py --set http.listen=:5101 --tag metrics=5101
#     prometheus --config.file config/collectors/prometheus.yml --storage.tsdb.path /tmp/prometheus \
#                --web.listen-address 127.0.0.1:9090
#
# Replace 127.0.0.1:5101, twice, with one node's http.listen address. That node lists the others, each at the port in
# its `metrics` tag. It is also a static target, so that GossipdDown fires if it stops. The rules and the dashboard
# expect the job name gossipd. To keep the metrics across a reboot, choose a storage path outside /tmp.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - gossipd.rules.yml

# The alerts reach nobody until you name an Alertmanager; see "Alertmanager and PagerDuty" in docs/METRICS.md.
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["127.0.0.1:9093"]

scrape_configs:
  - job_name: gossipd
    static_configs:
      - targets:
          - 127.0.0.1:5101
    http_sd_configs:
      - url: http://127.0.0.1:5101/sd?port_tag=metrics
        refresh_interval: 15s
