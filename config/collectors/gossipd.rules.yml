# Prometheus alert rules for gossipd. docs/METRICS.md describes each metric.
# Check: promtool check rules gossipd.rules.yml; promtool test rules gossipd.rules.test.yml
#
# Thresholds suit a cluster with the default settings. `warning` can wait for the morning, `critical` cannot.

groups:
  - name: gossipd
    rules:
      # The node and its process.
      - alert: GossipdDown
        expr: up{job="gossipd"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "Prometheus has been unable to scrape the node for a minute. The process is down, or http.listen does not match the scrape configuration."
          do: "Run `systemctl status gossipd`. If the exit status is 2, fix the reported settings. If the node is running, check that Prometheus scrapes its `http.listen` address."
      - alert: GossipdCrashed
        expr: gossipd_crashed == 1
        labels: {severity: critical}
        annotations:
          summary: "An internal task crashed on {{ $labels.instance }}"
          description: "This is a bug in gossipd. The log has a greenlet_crashed or hub_error event with a traceback. /healthz returns 503 until the node restarts."
          do: "Report the traceback from `greenlet_crashed` or `hub_error`. Restart the node unless a watchdog does so."
      - alert: GossipdUnsaved
        expr: gossipd_unsaved == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot save its state"
          description: "Writes to node.data_dir are failing, so recent changes would be lost on restart. `gossipd status` on that host shows the cause."
          do: "Free disk space or fix the directory's permissions. The node then saves its state automatically."
      - alert: GossipdReloadRefused
        expr: gossipd_problem{kind="reload_refused"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refused its latest reload"
          description: "The node runs with its earlier settings, but its next start may fail."
          do: "Run `gossipd status` on that host, correct the error, and reload."
      - alert: GossipdNoRounds
        expr: increase(gossipd_rounds_total[5m]) == 0 and gossipd_round_seconds < 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Gossip has stalled on {{ $labels.instance }}"
          description: "The node still serves HTTP but has not started a gossip round for five minutes."
          do: "Restart the node and keep its log. If all nodes on a host are affected, check whether the host is hung."
      - alert: GossipdNotReady
        expr: gossipd_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not joined the cluster"
          description: "The node has seeds but is not ready. Its /readyz endpoint gives the reason."
          do: "Read `/readyz`. Check that the node can reach a seed in `node.join`, and that both have the same `node.cluster` and secret."
      - alert: GossipdNotCalled
        expr: gossipd_called == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "No member connects to {{ $labels.instance }}"
          description: "The node knows other members, but they do not list a node that they cannot reach."
          do: "Run `gossipd doctor` on that host. The usual cause is a firewall or a wrong `node.advertise`."
      - alert: GossipdEventLoopSlow
        expr: histogram_quantile(0.99, rate(gossipd_event_loop_lag_seconds_bucket[10m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} is lagging"
          description: "Event loop lag is {{ $value | humanizeDuration }} (p99). The node is short of CPU, or has more members and clients than the host can handle."
          do: "Look for other processes that use the CPU, and poll `/members` less often."

      # The cluster, as the node sees it.
      - alert: GossipdMemberDead
        expr: count by (job, address, name) (gossipd_dead_since_timestamp_seconds)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.address }} {{ $labels.name }} is dead"
          description: "{{ $value }} nodes report this member as dead. If other nodes still reach it, check the network of the reporting nodes."
          do: "Check that host. If it will not return, run `call retire NAME` on any node. Otherwise the alert resolves when the member rejoins, or after `blacklist.forget_after_s`."
      - alert: GossipdMemberNotReturned
        expr: count by (job, address, name) (gossipd_left_since_timestamp_seconds)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.address }} {{ $labels.name }} left and has not returned"
          description: "gossipd on this host stopped gracefully over ten minutes ago, as in a shutdown or reboot. The host was not drained."
          do: "Check that host. If it will not return, run `call retire NAME` on any node. Before planned downtime, run `gossipd drain` there."
      - alert: GossipdCheckFailing
        expr: max by (job, address, member, check) (gossipd_member_check_failing)
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Health check {{ $labels.check }} is failing on {{ $labels.member }}"
          description: "The host at {{ $labels.address }} is out of service discovery until the check passes, unless `affects` limits the check."
          do: "Run `gossipd doctor` on that host for the reason. For planned work, run `gossipd drain` there first."
      - alert: GossipdServiceUnhealthy
        # One load balancer without instances fails its requests, whatever the others see.
        expr: min by (job, service) (gossipd_service_healthy_instances) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Service {{ $labels.service }} has no healthy instance"
          description: "On at least one node, service discovery returns unhealthy instances of this service, or none."
          do: "Run `gossipd services {{ $labels.service }}` on the nodes that define the service."
      - alert: GossipdServiceOnFallback
        expr: max by (job, service) (gossipd_service_fallback_instances) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Service {{ $labels.service }} depends on its fallback check"
          description: "Instances are listed although their nodes have stopped or cannot be reached."
          do: "Run `gossipd services {{ $labels.service }}`. Start gossipd on those hosts, open its port, or retire them."
      - alert: GossipdFallbackBroken
        expr: gossipd_problem{kind="fallback_broken"} == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "The fallback check of {{ $labels.subject }} fails on healthy instances"
          description: "{{ $labels.instance }} would lose these instances if their nodes stopped."
          do: "Run `gossipd doctor` on that host for the reason and the remedy."
      - alert: GossipdManyBlacklisted
        expr: >-
          sum without(status) (gossipd_members{status="dead"}) > 2
          and
          sum without(status) (gossipd_members{status="dead"})
          / sum without(status) (gossipd_members{status=~"ok|suspect|dead"}) > 0.25
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} finds {{ $value }} nodes dead or unreachable, over a quarter of the cluster"
          description: "Many nodes are dead, the network is partitioned, or this node's own network has failed."
          do: "Compare with other nodes. If only this node is affected, check its network, clock and certificate. Otherwise look for what those nodes share (rack, switch, CA)."
      - alert: GossipdPullsFail
        expr: >-
          sum without(purpose, result) (rate(gossipd_pulls_total{result!="answered",purpose=~"round|check"}[10m]))
          / sum without(purpose, result) (rate(gossipd_pulls_total{purpose=~"round|check"}[10m])) > 0.3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of pulls by {{ $labels.instance }} are failing"
          description: "The result label of gossipd_pulls_total gives the cause. no_descriptors, no_local_port and no_memory indicate resource exhaustion on this host."
          do: "Group `gossipd_pulls_total` by result. For `refused` or `timeout`, check the peers and the network. For `no_descriptors`, `no_local_port` or `no_memory`, raise `LimitNOFILE` or find what exhausts the resource."
      - alert: GossipdConvergenceSlow
        expr: >-
          histogram_quantile(0.95, rate(gossipd_convergence_lag_seconds_bucket[30m])) > 15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Updates take {{ $value | humanizeDuration }} (p95) to reach {{ $labels.instance }}"
          description: "Updates normally take under a second, or a few rounds from nodes without streams. Likely causes are clock skew, a recently healed partition or pull timeouts."
          do: "Compare clocks (`chronyc tracking`). After a partition, the alert resolves by itself. Otherwise follow the steps for `GossipdPullsFail`."

      # Misbehaving members.
      - alert: GossipdHintsDisproved
        expr: increase(gossipd_hints_disproved_total[10m]) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is receiving false hints"
          description: "{{ $value | humanize }} hints in ten minutes were disproved by the member's own record. None was accepted. The hint_disproved events name each source."
          do: "Find the source in `hint_disproved` and inspect it with `explain ADDRESS`. Fix its clock or, if it is malicious, run `block ADDRESS` and investigate that host."
      - alert: GossipdStrikes
        expr: increase(gossipd_strikes_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gave a member a strike: {{ $labels.reason }}"
          description: "A member is sending invalid data or false hints. The strike_given event names the member."
          do: "Find the source in `strike_given` and inspect it with `explain ADDRESS`. Fix its clock or, if it is malicious, run `block ADDRESS` and investigate that host."
      - alert: GossipdAdversarial
        expr: gossipd_adversarial == 1
        labels: {severity: critical}
        annotations:
          summary: "Adversarial gossip is enabled on {{ $labels.instance }}"
          description: "The node is deliberately sending false information. This mode is meant only for tests."
          do: "Unless this is a test, run `call adversary off` and find out who enabled it."

      # TLS.
      - alert: GossipdCertificateExpires
        # A node loads renewed files from 14 days before expiry, so the alert waits one more day. A certificate that
        # is valid for at most 60 days is probably renewed automatically, and is late only in its last twelfth.
        expr: >-
          gossipd_tls_certificate_expiry_timestamp_seconds - time() < 13 * 86400
          unless
          12 * (gossipd_tls_certificate_expiry_timestamp_seconds - time())
          > (gossipd_tls_certificate_expiry_timestamp_seconds - gossipd_tls_certificate_start_timestamp_seconds <= 60 * 86400)
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Once the certificate expires, all other nodes will reject this node."
          do: "Replace the certificate files and run `reload`."
      - alert: GossipdCaExpires
        # The same limits, by the CA's own lifetime. All nodes that depend on a CA share one alert.
        expr: >-
          min by (job, subject) (
          gossipd_tls_ca_expiry_timestamp_seconds - time() < 13 * 86400
          unless
          12 * (gossipd_tls_ca_expiry_timestamp_seconds - time())
          > (gossipd_tls_ca_expiry_timestamp_seconds - gossipd_tls_ca_start_timestamp_seconds <= 60 * 86400))
        labels: {severity: warning}
        annotations:
          summary: "The certificate of the CA {{ $labels.subject }} expires in {{ $value | humanizeDuration }}"
          description: "Once the certificate expires, all nodes that depend on this CA will be rejected."
          do: "Renew the CA's certificate in `tls.ca` or `tls.cert`, and run `reload`, on every host that has it."

      # Logging.
      - alert: GossipdLogDropped
        expr: >-
          increase(gossipd_log_lines_dropped_total[5m]) > 0 or increase(gossipd_ship_lines_dropped_total[5m]) > 0
          or increase(gossipd_ship_lines_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping log lines"
          description: "A log destination is too slow, is unavailable or rejects some events. The node keeps running, but its log has gaps."
          do: "Check for a slow or full disk or collector. Raise `log.buffer_max_events`, `log.spool_max_bytes` or `log.level`."
      - alert: GossipdLogSinkFailing
        expr: count by (job, subject) (gossipd_problem{kind="log_sink"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} is not accepting log events"
          description: "Nodes that cannot write to this destination: {{ $value }}."
          do: "Run `gossipd status` on such a host for the reason. Repair the destination, or correct `log.sinks`."
      - alert: GossipdShipperLags
        expr: gossipd_ship_lag_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Log shipping from {{ $labels.instance }} to {{ $labels.shipper }} is {{ $value | humanizeDuration }} behind"
          description: "The collector is not accepting events. Lines are spooled, and dropped once the spool is full."
          do: "The `shipping_failed` event gives the cause. Nothing is lost until the spool reaches `log.spool_max_bytes`."
