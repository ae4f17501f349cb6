# gossipd to Loki: Loki's push format, with one stream per node and level and the event's JSON as the line.
#   gossipd:  log.sinks = ["loki+http://127.0.0.1:3100/loki/api/v1/push?label=job:gossipd&label=host:web1"]
#   prepare:  sudo install -d -o USER /var/lib/loki   (unless Loki runs as root)
#   check:    loki -config.file=loki.yaml -verify-config
#   try:      loki -config.file=loki.yaml
#   tenants:  with auth_enabled, add &header=X-Scope-OrgID:TENANT
#   query:    {job="gossipd", level="warning"} | json | event="pull_failed"
# Loki stores duplicates with the same time and labels once. This configures a single process on one host:

auth_enabled: false

server:
  http_listen_address: 127.0.0.1
  http_listen_port: 3100
  # gRPC has no authentication either, and listens on all addresses by default. Keep instance_addr the same.
  grpc_listen_address: 127.0.0.1

common:
  instance_addr: 127.0.0.1
  path_prefix: /var/lib/loki
  replication_factor: 1
  ring:
    kvstore:
      store: inmemory
  storage:
    filesystem:
      chunks_directory: /var/lib/loki/chunks
      rules_directory: /var/lib/loki/rules

ingester:
  wal:
    # Otherwise a second restart soon after the first discards events that Loki has acknowledged.
    flush_on_shutdown: true

ruler:
  # Without an Alertmanager at this address, the alerts of loki.rules.yml reach nobody.
  alertmanager_url: http://127.0.0.1:9093
  enable_alertmanager_v2: true # Alertmanager 0.27 and later lack the older API

schema_config:
  configs:
    - from: 2024-01-01
      store: tsdb
      object_store: filesystem
      schema: v13
      index:
        prefix: index_
        period: 24h

limits_config:
  # If true, Loki would reject events that were spooled for a week, and they would be lost.
  reject_old_samples: false
  max_line_size: 1MB
