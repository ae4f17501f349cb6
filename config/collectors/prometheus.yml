# Prometheus for gossipd: scrapes the nodes and evaluates the alert rules in this directory.
#
#     python gossipd.py --set http.listen=:5101
#     prometheus --config.file config/collectors/prometheus.yml --storage.tsdb.path /tmp/prometheus \
#                --web.listen-address 127.0.0.1:9090
#
# List every node of the cluster under `targets`, with the ip:port of its http.listen.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - gossipd.rules.yml

scrape_configs:
  - job_name: gossipd
    static_configs:
      - targets:
          - 127.0.0.1:5101
