# promtool test rules gossipd.rules.test.yml
# Each alert must fire for an unhealthy node, and none for a healthy node.

rule_files:
  - gossipd.rules.yml

evaluation_interval: 1m

tests:
  - name: a healthy node
    interval: 1m
    input_series:
      - {series: 'up{job="gossipd",instance="a"}', values: "1x60"}
      - {series: 'gossipd_crashed{instance="a"}', values: "0x60"}
      - {series: 'gossipd_ready{instance="a"}', values: "1x60"}
      - {series: 'gossipd_called{instance="a"}', values: "1x60"}
      - {series: 'gossipd_adversarial{instance="a"}', values: "0x60"}
      - {series: 'gossipd_rounds_total{instance="a"}', values: "0+20x60"}
      - {series: 'gossipd_round_seconds{instance="a"}', values: "3x60"}
      - {series: 'gossipd_members{instance="a",status="ok"}', values: "99x60"}
      - {series: 'gossipd_members{instance="a",status="suspect"}', values: "1x60"}
      - {series: 'gossipd_members{instance="a",status="dead"}', values: "3x60"}
      - {series: 'gossipd_members{instance="a",status="blocked"}', values: "50x60"}
      - {series: 'gossipd_pulls_total{instance="a",purpose="round",result="answered"}', values: "0+20x60"}
      - {series: 'gossipd_pulls_total{instance="a",purpose="round",result="refused"}', values: "0+1x60"}
      - {series: 'gossipd_pulls_total{instance="a",purpose="retry",result="refused"}', values: "0+99x60"}
      - {series: 'gossipd_hints_disproved_total{instance="a"}', values: "0+0.5x60"}
      - {series: 'gossipd_strikes_total{instance="a",reason="rejected_lines"}', values: "0x60"}
      - {series: 'gossipd_log_lines_dropped_total{instance="a"}', values: "7x60"}
      - {series: 'gossipd_ship_lag_seconds{instance="a",shipper="s"}', values: "2x60"}
      - {series: 'gossipd_ship_lines_dropped_total{instance="a",shipper="s"}', values: "0x60"}
      - {series: 'gossipd_convergence_lag_seconds_bucket{instance="a",le="10"}', values: "0+10x60"}
      - {series: 'gossipd_convergence_lag_seconds_bucket{instance="a",le="60"}', values: "0+10x60"}
      - {series: 'gossipd_convergence_lag_seconds_bucket{instance="a",le="+Inf"}', values: "0+10x60"}
      - {series: 'gossipd_event_loop_lag_seconds_bucket{instance="a",le="0.1"}', values: "0+60x60"}
      - {series: 'gossipd_event_loop_lag_seconds_bucket{instance="a",le="1.0"}', values: "0+60x60"}
      - {series: 'gossipd_event_loop_lag_seconds_bucket{instance="a",le="+Inf"}', values: "0+60x60"}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 50m, exp_samples: [{labels: "{}", value: 0}]}

  - name: a long round is no sign of a node that hangs
    interval: 1m
    input_series:
      - {series: 'gossipd_rounds_total{instance="slow"}', values: "5x60"}
      - {series: 'gossipd_round_seconds{instance="slow"}', values: "3600x60"}
    alert_rule_test:
      - {alertname: GossipdNoRounds, eval_time: 30m, exp_alerts: []}

  - name: a dead member has a name, and one alert however many nodes miss it
    interval: 1m
    input_series:
      - {series: 'gossipd_dead_since_timestamp_seconds{job="gossipd",instance="a",address="10.0.0.7:5001",name="web-03"}', values: "_x5 1700000000x60"}
      - {series: 'gossipd_dead_since_timestamp_seconds{job="gossipd",instance="b",address="10.0.0.7:5001",name="web-03"}', values: "_x5 1700000001x60"}
    alert_rule_test:
      - {alertname: GossipdMemberDead, eval_time: 5m, exp_alerts: []}
      - alertname: GossipdMemberDead
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: gossipd, address: "10.0.0.7:5001", name: web-03}
            exp_annotations:
              summary: 10.0.0.7:5001 web-03 is dead
              description: "2 nodes report this member as dead. If other nodes still reach it, check the network of the reporting nodes."
              do: "Check that host. If it will not return, run `call retire NAME` on any node. Otherwise the alert resolves when the member rejoins, or after `blacklist.forget_after_s`."

  - name: a host that stays away after a shutdown has one alert, and a reboot has none
    interval: 1m
    input_series:
      - {series: 'gossipd_left_since_timestamp_seconds{job="gossipd",instance="a",address="10.0.0.7:5001",name="db-1"}', values: "_x5 300x20 stale"}
      - {series: 'gossipd_left_since_timestamp_seconds{job="gossipd",instance="b",address="10.0.0.7:5001",name="db-1"}', values: "_x5 301x20 stale"}
      - {series: 'gossipd_left_since_timestamp_seconds{job="gossipd",instance="a",address="10.0.0.8:5001",name="db-2"}', values: "_x5 300x7 stale"}
    alert_rule_test:
      - {alertname: GossipdMemberNotReturned, eval_time: 12m, exp_alerts: []}
      - alertname: GossipdMemberNotReturned
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: gossipd, address: "10.0.0.7:5001", name: db-1}
            exp_annotations:
              summary: 10.0.0.7:5001 db-1 left and has not returned
              description: "gossipd on this host stopped gracefully over ten minutes ago, as in a shutdown or reboot. The host was not drained."
              do: "Check that host. If it will not return, run `call retire NAME` on any node. Before planned downtime, run `gossipd drain` there."
      - {alertname: GossipdMemberNotReturned, eval_time: 28m, exp_alerts: []}

  - name: a failing check has a host and a name, and one alert however many nodes see it
    interval: 1m
    input_series:
      - {series: 'gossipd_member_check_failing{job="gossipd",instance="a",address="10.0.0.7:5001",member="web-03",check="shop"}', values: "_x5 1x60"}
      - {series: 'gossipd_member_check_failing{job="gossipd",instance="b",address="10.0.0.7:5001",member="web-03",check="shop"}', values: "_x5 1x60"}
    alert_rule_test:
      - {alertname: GossipdCheckFailing, eval_time: 4m, exp_alerts: []}
      - alertname: GossipdCheckFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: gossipd, address: "10.0.0.7:5001", member: web-03, check: shop}
            exp_annotations:
              summary: "Health check shop is failing on web-03"
              description: "The host at 10.0.0.7:5001 is out of service discovery until the check passes, unless `affects` limits the check."
              do: "Run `gossipd doctor` on that host for the reason. For planned work, run `gossipd drain` there first."

  - name: a service has no healthy instance in one node's view
    interval: 1m
    input_series:
      - {series: 'gossipd_service_healthy_instances{job="gossipd",instance="a",service="shop"}', values: "2x60"}
      - {series: 'gossipd_service_healthy_instances{job="gossipd",instance="b",service="shop"}', values: "2x5 0x60"}
    alert_rule_test:
      - {alertname: GossipdServiceUnhealthy, eval_time: 4m, exp_alerts: []}
      - alertname: GossipdServiceUnhealthy
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: gossipd, service: shop}
            exp_annotations:
              summary: "Service shop has no healthy instance"
              description: "On at least one node, service discovery returns unhealthy instances of this service, or none."
              do: "Run `gossipd services shop` on the nodes that define the service."

  - name: lasting problems fire, and brief ones do not
    interval: 1m
    input_series:
      - {series: 'gossipd_service_fallback_instances{job="gossipd",instance="a",service="shop"}', values: "0 1 0x3 3x60"}
      - {series: 'gossipd_problem{job="gossipd",instance="a",kind="fallback_broken",subject="shop"}', values: "_x5 1x60"}
      - {series: 'gossipd_problem{job="gossipd",instance="a",kind="reload_refused",subject="settings"}', values: "1x60"}
      - {series: 'gossipd_problem{job="gossipd",instance="a",kind="log_sink",subject="tcp://logs:514"}', values: "1x60"}
      - {series: 'gossipd_problem{job="gossipd",instance="b",kind="log_sink",subject="tcp://logs:514"}', values: "1x60"}
    alert_rule_test:
      - {alertname: GossipdServiceOnFallback, eval_time: 2m, exp_alerts: []}
      - {alertname: GossipdFallbackBroken, eval_time: 4m, exp_alerts: []}
      - {alertname: GossipdReloadRefused, eval_time: 9m, exp_alerts: []}
      - {alertname: GossipdLogSinkFailing, eval_time: 9m, exp_alerts: []}
      - alertname: GossipdServiceOnFallback
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: gossipd, service: shop}
            exp_annotations:
              summary: "Service shop depends on its fallback check"
              description: "Instances are listed although their nodes have stopped or cannot be reached."
              do: "Run `gossipd services shop`. Start gossipd on those hosts, open its port, or retire them."
      - alertname: GossipdFallbackBroken
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: gossipd, instance: a, kind: fallback_broken, subject: shop}
            exp_annotations:
              summary: "The fallback check of shop fails on healthy instances"
              description: "a would lose these instances if their nodes stopped."
              do: "Run `gossipd doctor` on that host for the reason and the remedy."
      - alertname: GossipdReloadRefused
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: gossipd, instance: a, kind: reload_refused, subject: settings}
            exp_annotations:
              summary: "a refused its latest reload"
              description: "The node runs with its earlier settings, but its next start may fail."
              do: "Run `gossipd status` on that host, correct the error, and reload."
      - alertname: GossipdLogSinkFailing
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: gossipd, subject: "tcp://logs:514"}
            exp_annotations:
              summary: "tcp://logs:514 is not accepting log events"
              description: "Nodes that cannot write to this destination: 2."
              do: "Run `gossipd status` on such a host for the reason. Repair the destination, or correct `log.sinks`."

  - name: the node and its process
    interval: 1m
    input_series:
      - {series: 'up{job="gossipd",instance="gone"}', values: "1x5 0x60"}
      - {series: 'gossipd_crashed{instance="crashed"}', values: "0x5 1x60"}
      - {series: 'gossipd_unsaved{instance="full"}', values: "1x60"}
      - {series: 'gossipd_ready{instance="alone"}', values: "0x60"}
      - {series: 'gossipd_called{instance="alone"}', values: "0x60"}
      - {series: 'gossipd_rounds_total{instance="stuck"}', values: "77x60"}
      - {series: 'gossipd_round_seconds{instance="stuck"}', values: "3x60"}
      - {series: 'gossipd_event_loop_lag_seconds_bucket{instance="slow",le="0.1"}', values: "0+30x60"}
      - {series: 'gossipd_event_loop_lag_seconds_bucket{instance="slow",le="1.0"}', values: "0+60x60"}
      - {series: 'gossipd_event_loop_lag_seconds_bucket{instance="slow",le="+Inf"}', values: "0+60x60"}
    alert_rule_test:
      - {alertname: GossipdDown, eval_time: 5m, exp_alerts: []}
      - alertname: GossipdDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: gossipd, instance: gone}
            exp_annotations:
              summary: "gone is down"
              description: "Prometheus has been unable to scrape the node for a minute. The process is down, or http.listen does not match the scrape configuration."
              do: "Run `systemctl status gossipd`. If the exit status is 2, fix the reported settings. If the node is running, check that Prometheus scrapes its `http.listen` address."
      - alertname: GossipdCrashed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: crashed}
            exp_annotations:
              summary: "An internal task crashed on crashed"
              description: "This is a bug in gossipd. The log has a greenlet_crashed or hub_error event with a traceback. /healthz returns 503 until the node restarts."
              do: "Report the traceback from `greenlet_crashed` or `hub_error`. Restart the node unless a watchdog does so."
      - alertname: GossipdUnsaved
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: full}
            exp_annotations:
              summary: "full cannot save its state"
              description: "Writes to node.data_dir are failing, so recent changes would be lost on restart. `gossipd status` on that host shows the cause."
              do: "Free disk space or fix the directory's permissions. The node then saves its state automatically."
      - alertname: GossipdNotCalled
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: alone}
            exp_annotations:
              summary: "No member connects to alone"
              description: "The node knows other members, but they do not list a node that they cannot reach."
              do: "Run `gossipd doctor` on that host. The usual cause is a firewall or a wrong `node.advertise`."
      - {alertname: GossipdNotReady, eval_time: 4m, exp_alerts: []}
      - alertname: GossipdNotReady
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: alone}
            exp_annotations:
              summary: alone has not joined the cluster
              description: "The node has seeds but is not ready. Its /readyz endpoint gives the reason."
              do: "Read `/readyz`. Check that the node can reach a seed in `node.join`, and that both have the same `node.cluster` and secret."
      - alertname: GossipdNoRounds
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: stuck}
            exp_annotations:
              summary: "Gossip has stalled on stuck"
              description: "The node still serves HTTP but has not started a gossip round for five minutes."
              do: "Restart the node and keep its log. If all nodes on a host are affected, check whether the host is hung."
      - alertname: GossipdEventLoopSlow
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: slow}
            exp_annotations:
              summary: "The event loop of slow is lagging"
              description: "Event loop lag is 982ms (p99). The node is short of CPU, or has more members and clients than the host can handle."
              do: "Look for other processes that use the CPU, and poll `/members` less often."

  - name: the cluster, as the node sees it
    interval: 1m
    input_series:
      - {series: 'gossipd_members{instance="cut",status="ok"}', values: "6x60"}
      - {series: 'gossipd_members{instance="cut",status="suspect"}', values: "1x60"}
      - {series: 'gossipd_members{instance="cut",status="dead"}', values: "3x60"}
      - {series: 'gossipd_members{instance="cut",status="blocked"}', values: "90x60"}
      - {series: 'gossipd_pulls_total{instance="cut",purpose="round",result="answered"}', values: "0+12x60"}
      - {series: 'gossipd_pulls_total{instance="cut",purpose="round",result="timeout"}', values: "0+4x60"}
      - {series: 'gossipd_pulls_total{instance="cut",purpose="check",result="refused"}', values: "0+4x60"}
      - {series: 'gossipd_round_seconds{instance="cut"}', values: "3x60"}
      - {series: 'gossipd_convergence_lag_seconds_bucket{instance="cut",le="30"}', values: "0+10x60"}
      - {series: 'gossipd_convergence_lag_seconds_bucket{instance="cut",le="60"}', values: "0+20x60"}
      - {series: 'gossipd_convergence_lag_seconds_bucket{instance="cut",le="+Inf"}', values: "0+20x60"}
    alert_rule_test:
      - {alertname: GossipdManyBlacklisted, eval_time: 9m, exp_alerts: []}
      - alertname: GossipdManyBlacklisted
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: cut}
            exp_annotations:
              summary: "cut finds 3 nodes dead or unreachable, over a quarter of the cluster"
              description: "Many nodes are dead, the network is partitioned, or this node's own network has failed."
              do: "Compare with other nodes. If only this node is affected, check its network, clock and certificate. Otherwise look for what those nodes share (rack, switch, CA)."
      - alertname: GossipdPullsFail
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: cut}
            exp_annotations:
              summary: "40% of pulls by cut are failing"
              description: "The result label of gossipd_pulls_total gives the cause. no_descriptors, no_local_port and no_memory indicate resource exhaustion on this host."
              do: "Group `gossipd_pulls_total` by result. For `refused` or `timeout`, check the peers and the network. For `no_descriptors`, `no_local_port` or `no_memory`, raise `LimitNOFILE` or find what exhausts the resource."
      - alertname: GossipdConvergenceSlow
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: cut}
            exp_annotations:
              summary: "Updates take 57s (p95) to reach cut"
              description: "Updates normally take under a second, or a few rounds from nodes without streams. Likely causes are clock skew, a recently healed partition or pull timeouts."
              do: "Compare clocks (`chronyc tracking`). After a partition, the alert resolves by itself. Otherwise follow the steps for `GossipdPullsFail`."

  - name: lies
    interval: 1m
    input_series:
      - {series: 'gossipd_hints_disproved_total{instance="told"}', values: "0+2x60"}
      - {series: 'gossipd_strikes_total{instance="told",reason="false_hints"}', values: "0x5 1x60"}
      - {series: 'gossipd_adversarial{instance="liar"}', values: "0x5 1x60"}
    alert_rule_test:
      - alertname: GossipdHintsDisproved
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: told}
            exp_annotations:
              summary: "told is receiving false hints"
              description: "20 hints in ten minutes were disproved by the member's own record. None was accepted. The hint_disproved events name each source."
              do: "Find the source in `hint_disproved` and inspect it with `explain ADDRESS`. Fix its clock or, if it is malicious, run `block ADDRESS` and investigate that host."
      - alertname: GossipdStrikes
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: told, reason: false_hints}
            exp_annotations:
              summary: "told gave a member a strike: false_hints"
              description: "A member is sending invalid data or false hints. The strike_given event names the member."
              do: "Find the source in `strike_given` and inspect it with `explain ADDRESS`. Fix its clock or, if it is malicious, run `block ADDRESS` and investigate that host."
      - {alertname: GossipdStrikes, eval_time: 40m, exp_alerts: []}
      - {alertname: GossipdAdversarial, eval_time: 4m, exp_alerts: []}
      - alertname: GossipdAdversarial
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: liar}
            exp_annotations:
              summary: "Adversarial gossip is enabled on liar"
              description: "The node is deliberately sending false information. This mode is meant only for tests."
              do: "Unless this is a test, run `call adversary off` and find out who enabled it."

  - name: TLS
    interval: 1m
    input_series:
      - {series: 'gossipd_tls_certificate_expiry_timestamp_seconds{instance="late"}', values: "1123500x60"}
      - {series: 'gossipd_tls_certificate_start_timestamp_seconds{instance="late"}', values: "-6652500x60"}  # 90 days
      - {series: 'gossipd_tls_certificate_expiry_timestamp_seconds{instance="daily"}', values: "7500x60"}
      - {series: 'gossipd_tls_certificate_start_timestamp_seconds{instance="daily"}', values: "-78900x60"}
      - {series: 'gossipd_tls_certificate_expiry_timestamp_seconds{instance="without-start"}', values: "1123500x60"}
      - {series: 'gossipd_tls_certificate_expiry_timestamp_seconds{instance="good"}', values: "9999999x60"}
    alert_rule_test:
      - {alertname: GossipdCertificateExpires, eval_time: 4m, exp_alerts: []}
      - alertname: GossipdCertificateExpires
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: late}
            exp_annotations:
              summary: "The certificate of late expires in 12d 23h 55m 0s"
              description: "Once the certificate expires, all other nodes will reject this node."
              do: "Replace the certificate files and run `reload`."
          - exp_labels: {severity: warning, instance: daily}
            exp_annotations:
              summary: "The certificate of daily expires in 1h 55m 0s"
              description: "Once the certificate expires, all other nodes will reject this node."
              do: "Replace the certificate files and run `reload`."
          - exp_labels: {severity: warning, instance: without-start}
            exp_annotations:
              summary: "The certificate of without-start expires in 12d 23h 55m 0s"
              description: "Once the certificate expires, all other nodes will reject this node."
              do: "Replace the certificate files and run `reload`."

  - name: an expiring CA
    interval: 1m
    input_series:
      - {series: 'gossipd_tls_ca_expiry_timestamp_seconds{job="gossipd",instance="a",subject="CN=Root"}', values: "1123500x60"}
      - {series: 'gossipd_tls_ca_start_timestamp_seconds{job="gossipd",instance="a",subject="CN=Root"}', values: "-300000000x60"}
      - {series: 'gossipd_tls_ca_expiry_timestamp_seconds{job="gossipd",instance="b",subject="CN=Root"}', values: "1123500x60"}
      - {series: 'gossipd_tls_ca_start_timestamp_seconds{job="gossipd",instance="b",subject="CN=Root"}', values: "-300000000x60"}
      - {series: 'gossipd_tls_ca_expiry_timestamp_seconds{job="gossipd",instance="a",subject="CN=Daily"}', values: "28800x60"}
      - {series: 'gossipd_tls_ca_start_timestamp_seconds{job="gossipd",instance="a",subject="CN=Daily"}', values: "-57600x60"}
    alert_rule_test:
      - {alertname: GossipdCaExpires, eval_time: 4m, exp_alerts: []}
      - alertname: GossipdCaExpires
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: gossipd, subject: CN=Root}
            exp_annotations:
              summary: "The certificate of the CA CN=Root expires in 12d 23h 55m 0s"
              description: "Once the certificate expires, all nodes that depend on this CA will be rejected."
              do: "Renew the CA's certificate in `tls.ca` or `tls.cert`, and run `reload`, on every host that has it."

  - name: the log
    interval: 1m
    input_series:
      - {series: 'gossipd_log_lines_dropped_total{instance="full"}', values: "0x5 9x60"}
      - {series: 'gossipd_ship_lines_dropped_total{instance="lost",shipper="s"}', values: "0x5 9x60"}
      - {series: 'gossipd_ship_lines_refused_total{instance="lost",shipper="r"}', values: "0x5 9x60"}
      - {series: 'gossipd_ship_lag_seconds{instance="behind",shipper="s"}', values: "90x60"}
    alert_rule_test:
      - alertname: GossipdLogDropped
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, instance: full}
            exp_annotations:
              summary: "full is dropping log lines"
              description: "A log destination is too slow, is unavailable or rejects some events. The node keeps running, but its log has gaps."
              do: "Check for a slow or full disk or collector. Raise `log.buffer_max_events`, `log.spool_max_bytes` or `log.level`."
          - exp_labels: {severity: warning, instance: lost, shipper: s}
            exp_annotations: &lost
              summary: "lost is dropping log lines"
              description: "A log destination is too slow, is unavailable or rejects some events. The node keeps running, but its log has gaps."
              do: "Check for a slow or full disk or collector. Raise `log.buffer_max_events`, `log.spool_max_bytes` or `log.level`."
          - {exp_labels: {severity: warning, instance: lost, shipper: r}, exp_annotations: *lost}
      - {alertname: GossipdLogDropped, eval_time: 30m, exp_alerts: []}
      - alertname: GossipdShipperLags
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: behind, shipper: s}
            exp_annotations:
              summary: "Log shipping from behind to s is 1m 30s behind"
              description: "The collector is not accepting events. Lines are spooled, and dropped once the spool is full."
              do: "The `shipping_failed` event gives the cause. Nothing is lost until the spool reaches `log.spool_max_bytes`."
