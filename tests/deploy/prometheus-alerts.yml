# `promtool test rules tests/deploy/prometheus-alerts.yml`: the cluster `good` is healthy, and must not hide the failures of the others.
rule_files: [../../hraft/deploy/prometheus-alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="hraft", cluster="good", instance="g0"}', values: 1x30}
      - {series: 'hraft_raft_has_leader{job="hraft", cluster="good", instance="g0"}', values: 1x30}
      - {series: 'hraft_alarm{job="hraft", cluster="good", instance="g0", kind="state_differs"}', values: 0x30}
      - {series: 'hraft_raft_leader_changes_total{job="hraft", cluster="good", instance="g0"}', values: 1x30}
      - {series: 'hraft_store_size_bytes{job="hraft", cluster="good", instance="g0"}', values: 79x30}
      - {series: 'hraft_store_quota_bytes{job="hraft", cluster="good", instance="g0"}', values: 100x30}
      - {series: 'hraft_store_size_bytes{job="hraft", cluster="bad", instance="b0"}', values: 80x30}
      - {series: 'hraft_store_quota_bytes{job="hraft", cluster="bad", instance="b0"}', values: 100x30}
      - {series: 'hraft_store_granted_leases{job="hraft", cluster="good", instance="g0"}', values: 79999x30}
      - {series: 'hraft_store_granted_leases{job="hraft", cluster="bad", instance="b0"}', values: 80000x30}
      - {series: 'hraft_http_connections{job="hraft", cluster="good", instance="g0"}', values: 59x30}
      - {series: 'hraft_http_connections_limit{job="hraft", cluster="good", instance="g0"}', values: 100x30}
      - {series: 'hraft_http_connections{job="hraft", cluster="bad", instance="b0"}', values: 60x30}
      - {series: 'hraft_http_connections_limit{job="hraft", cluster="bad", instance="b0"}', values: 100x30}
      - {series: 'hraft_http_watchers{job="hraft", cluster="good", instance="g0"}', values: 37x30}
      - {series: 'hraft_http_watchers{job="hraft", cluster="bad", instance="b1"}', values: 38x30}
      - {series: 'hraft_http_connections{job="hraft", cluster="bad", instance="b1"}', values: 38x30}
      - {series: 'hraft_http_connections_limit{job="hraft", cluster="bad", instance="b1"}', values: 100x30}
      # One of two nodes is down, and the other one has a leader.
      - {series: 'up{job="hraft", cluster="degraded", instance="d0"}', values: 0x30}
      - {series: 'up{job="hraft", cluster="degraded", instance="d1"}', values: 1x30}
      - {series: 'hraft_raft_has_leader{job="hraft", cluster="degraded", instance="d1"}', values: 1x30}
      # The remaining node has no quorum.
      - {series: 'up{job="hraft", cluster="bad", instance="b0"}', values: 1x30}
      - {series: 'hraft_raft_has_leader{job="hraft", cluster="bad", instance="b0"}', values: 0x30}
      - {series: 'hraft_alarm{job="hraft", cluster="bad", instance="b0", kind="state_differs"}', values: 1x30}
      - {series: 'hraft_raft_leader_changes_total{job="hraft", cluster="bad", instance="b0"}', values: 0+1x30}
      # No node responds, or the password of Prometheus is wrong. It is unknown whether there is a leader.
      - {series: 'up{job="hraft", cluster="down", instance="x0"}', values: 0x30}
      - {series: 'hraft_certificate_info{job="hraft", cluster="good", instance="g0", use="peers", error=""}', values: 1x30}
      - {series: 'hraft_certificate_info{job="hraft", cluster="bad", instance="b0", use="peers", error="damaged"}', values: 1x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: HraftCertificateFilesInvalid
        exp_alerts:
          - exp_labels: {severity: warning, job: hraft, cluster: bad, instance: b0, use: peers, error: damaged}
            exp_annotations:
              summary: "cluster bad: b0 cannot use its certificate files, and would not start again: damaged"
              runbook: docs/reference/errors.md#hraftcertificatefilesinvalid
      - eval_time: 20m
        alertname: HraftLeasesRunOut
        exp_alerts:
          - exp_labels: {cluster: bad, severity: warning}
            exp_annotations: {summary: "cluster bad: 80 % or more of all leases are in use, and each lock needs one", runbook: docs/reference/errors.md#hraftleasesrunout}
      - eval_time: 20m
        alertname: HraftConnectionsRunOut
        exp_alerts:
          - exp_labels: {cluster: bad, instance: b0, job: hraft, severity: warning}
            exp_annotations: {summary: "cluster bad: b0 lacks the connections for the clients of a failed node", runbook: docs/operate/running.md#many-programs}
          - exp_labels: {cluster: bad, instance: b1, job: hraft, severity: warning}
            exp_annotations: {summary: "cluster bad: b1 lacks the connections for the clients of a failed node", runbook: docs/operate/running.md#many-programs}
      - eval_time: 20m
        alertname: HraftStoreFillsUp
        exp_alerts:
          - exp_labels: {cluster: bad, instance: b0, job: hraft, severity: warning}
            exp_annotations: {summary: "cluster bad: the store uses 80 % or more of the quota of b0", runbook: docs/reference/errors.md#hraftstorefillsup}
      - eval_time: 20m
        alertname: HraftNoLeader
        exp_alerts:
          - exp_labels: {cluster: bad, severity: critical}
            exp_annotations: {summary: "cluster bad: no leader, writes are unavailable", runbook: docs/reference/errors.md#hraftnoleader}
      - eval_time: 20m
        alertname: HraftClusterUnreachable
        exp_alerts:
          - exp_labels: {cluster: down, severity: critical}
            exp_annotations: &unreachable
              summary: "cluster down: Prometheus cannot read any node; all are down, or its network, login or certificates are wrong"
              runbook: docs/reference/errors.md#hraftclusterunreachable
      - eval_time: 20m
        alertname: HraftNodeDown
        exp_alerts:
          - exp_labels: {cluster: degraded, severity: warning, job: hraft, instance: d0}
            exp_annotations: {summary: "cluster degraded: d0 does not respond", runbook: docs/reference/errors.md#hraftnodedown}
          - exp_labels: {cluster: down, severity: warning, job: hraft, instance: x0}
            exp_annotations: {summary: "cluster down: x0 does not respond", runbook: docs/reference/errors.md#hraftnodedown}
      - eval_time: 20m
        alertname: HraftStateDiffers
        exp_alerts:
          - exp_labels: {cluster: bad, severity: critical}
            exp_annotations: {summary: "cluster bad: members have different data after the same log entry", runbook: docs/reference/errors.md#state_differs}
      - eval_time: 20m
        alertname: HraftLeaderChangesOften
        exp_alerts:
          - exp_labels: {cluster: bad, severity: warning}
            exp_annotations: {summary: "cluster bad: the leader has changed more than five times in 15 minutes", runbook: docs/reference/errors.md#hraftleaderchangesoften}
  # Two members of `bad` see another cluster. A node of `good` sees one only until that cluster has shut down by itself.
  - interval: 1m
    input_series:
      - {series: 'hraft_alarm{job="hraft", cluster="bad", instance="b0", kind="split_brain"}', values: 1x10}
      - {series: 'hraft_alarm{job="hraft", cluster="bad", instance="b1", kind="split_brain"}', values: 1x10}
      - {series: 'hraft_alarm{job="hraft", cluster="bad", instance="b2", kind="split_brain"}', values: 0x10}
      - {series: 'hraft_alarm{job="hraft", cluster="good", instance="g0", kind="split_brain"}', values: 0 0 1 0x7}
      - {series: 'hraft_alarm{job="hraft", cluster="good", instance="g0", kind="disk_full"}', values: 1x10}
    alert_rule_test:
      - eval_time: 2m
        alertname: HraftSplitBrain
        exp_alerts:
          - exp_labels: {cluster: bad, severity: critical}
            exp_annotations: {summary: "cluster bad: a node has detected another cluster; run hraft doctor before you restart any node", runbook: docs/reference/errors.md#split_brain}
  # Two jobs, and the same instance name in each cluster. One node is restarted twice, and one again and again between the scrapes.
  - interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="hraft", cluster="good", instance="n0"}', values: 1x9 2 3x19}
      - {series: 'process_start_time_seconds{job="hraft-test", cluster="bad", instance="n0"}', values: 1x9 2 stale 3 stale 4x16}
      - {series: 'process_start_time_seconds{job="other", instance="n0"}', values: 0+1x30}
      - {series: 'up{job="hraft-test", cluster="down", instance="n0"}', values: 0x30}
    alert_rule_test:
      - eval_time: 15m
        alertname: HraftNodeRestarts
        exp_alerts:
          - exp_labels: {cluster: bad, instance: n0, job: hraft-test, severity: warning}
            exp_annotations: {summary: "cluster bad: n0 has restarted three times or more in 15 minutes", runbook: docs/reference/errors.md#hraftnoderestarts}
      - {eval_time: 30m, alertname: HraftNodeRestarts, exp_alerts: []}
      - eval_time: 15m
        alertname: HraftClusterUnreachable
        exp_alerts:
          - exp_labels: {cluster: down, severity: critical}
            exp_annotations: *unreachable
  # A PodMonitor of the Prometheus Operator names its job NAMESPACE/NAME.
  - interval: 1m
    input_series:
      - {series: 'up{job="shop/hraft", cluster="down", instance="x0"}', values: 0x30}
      - {series: 'up{job="shop/web", cluster="other", instance="w0"}', values: 0x30}
    alert_rule_test:
      - eval_time: 15m
        alertname: HraftNodeDown
        exp_alerts:
          - exp_labels: {cluster: down, severity: warning, job: shop/hraft, instance: x0}
            exp_annotations: {summary: "cluster down: x0 does not respond", runbook: docs/reference/errors.md#hraftnodedown}
      - eval_time: 15m
        alertname: HraftClusterUnreachable
        exp_alerts:
          - exp_labels: {cluster: down, severity: critical}
            exp_annotations: *unreachable
