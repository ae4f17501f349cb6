# Event-based alert rules for Loki's ruler. See gossipd.rules.yml for the metric-based Prometheus rules.
#   install:  put it into RULES_DIRECTORY/TENANT/; without tenants, TENANT is `fake`
#   alerts:   go to the Alertmanager in ruler.alertmanager_url; see loki.yaml
#   check:    logcli fmt < EXPRESSION
# Every node logs its own observations, so an alert's value is the number of nodes that agree. Requires node.name.

groups:
  - name: gossipd-events
    interval: 30s
    rules:
      - alert: GossipdMemberDied
        expr: |
          sum by (member, member_name) (count_over_time(
            {job="gossipd"} | json event="event", reason="reason", member="member", member_name="member_name"
            | event="member_blacklisted" | reason!~"left|misbehaving" [1m]
          )) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member_name }} died"
          description: "{{ $value }} nodes report that {{ $labels.member }} is dead."
      - alert: GossipdMemberCameBack
        expr: |
          sum by (member, member_name) (count_over_time(
            {job="gossipd"} | json event="event", member="member", member_name="member_name"
            | event="member_forgiven" [1m]
          )) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.member_name }} is back"
          description: "{{ $value }} nodes report that {{ $labels.member }} has rejoined."
      - alert: GossipdMemberKeepsChanging
        expr: |
          sum by (member, member_name) (count_over_time(
            {job="gossipd"} | json event="event", member="member", member_name="member_name"
            | event="member_unsteady" [10m]
          )) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member_name }} is flapping"
          description: "{{ $value }} nodes report that {{ $labels.member }} is flapping. Check its load and network."
