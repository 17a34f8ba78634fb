# Alert rules for Prometheus. Each names the page that explains it. All clusters are judged separately, by the label `cluster`, which
# prometheus.yml sets. Test: tests/deploy/prometheus-alerts.yml
groups:
  - name: hraft
    rules:
      - alert: HraftNodeDown
        expr: up{job=~"(.*/)?hraft.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: {{ $labels.instance }} does not respond"
          runbook: docs/reference/errors.md#hraftnodedown
      # A node ends at once if its disk fails. Its counters end with it, and it is back too soon for HraftNodeDown.
      - alert: HraftNodeRestarts
        expr: changes(process_start_time_seconds{job=~"(.*/)?hraft.*"}[15m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: {{ $labels.instance }} has restarted three times or more in 15 minutes"
          runbook: docs/reference/errors.md#hraftnoderestarts
      # Prometheus cannot tell a cluster that is down from a healthy one that rejects its password.
      - alert: HraftClusterUnreachable
        expr: max by (cluster) (up{job=~"(.*/)?hraft.*"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.cluster }}: Prometheus cannot read any node; all are down, or its network, login or certificates are wrong"
          runbook: docs/reference/errors.md#hraftclusterunreachable
      - alert: HraftNoLeader
        expr: max by (cluster) (hraft_raft_has_leader) < 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.cluster }}: no leader, writes are unavailable"
          runbook: docs/reference/errors.md#hraftnoleader
      - alert: HraftNodeNotReady
        expr: hraft_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: {{ $labels.instance }} is not ready"
          runbook: docs/reference/errors.md#hraftnodenotready
      - alert: HraftStateDiffers
        expr: max by (cluster) (hraft_alarm{kind="state_differs"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.cluster }}: members have different data after the same log entry"
          runbook: docs/reference/errors.md#state_differs
      - alert: HraftDiskFull
        expr: hraft_alarm{kind="disk_full"} > 0
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.cluster }}: {{ $labels.instance }} has less free disk space than --disk-reserve-mib, or cannot open more files"
          runbook: docs/reference/errors.md#disk_full
      - alert: HraftQuotaExceeded
        expr: hraft_alarm{kind="quota_exceeded"} > 0
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.cluster }}: the store has reached the quota of {{ $labels.instance }}; `hraft du` shows what fills it"
          runbook: docs/reference/errors.md#quota_exceeded
      - alert: HraftUsersOutdated
        expr: hraft_alarm{kind="users_outdated"} > 0
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.cluster }}: {{ $labels.instance }} cannot use its user file, so removed users keep their access"
          runbook: docs/reference/errors.md#users_outdated
      - alert: HraftUsersMissing
        expr: max by (cluster) (hraft_alarm{kind="users_missing"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.cluster }}: a member has full access for anyone, because it was started without --auth"
          runbook: docs/reference/errors.md#users_missing
      - alert: HraftDataLost
        expr: max by (cluster) (hraft_alarm{kind="data_lost"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.cluster }}: a member lacks entries that it had acknowledged, and does not count for the quorum"
          runbook: docs/reference/errors.md#data_lost
      - alert: HraftForeignMember
        expr: max by (cluster) (hraft_alarm{kind="foreign_member"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.cluster }}: a node of another cluster responds at the address of a member"
          runbook: docs/reference/errors.md#foreign_member
      - alert: HraftSplitBrain
        expr: max by (cluster) (hraft_alarm{kind="split_brain"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.cluster }}: a node has detected another cluster; run hraft doctor before you restart any node"
          runbook: docs/reference/errors.md#split_brain
      - alert: HraftBackupFailed
        expr: hraft_alarm{kind="backup_failed"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: the scheduled backups of {{ $labels.instance }} fail"
          runbook: docs/reference/errors.md#backup_failed
      - alert: HraftClockJumped
        expr: increase(hraft_clock_jumps_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: the clock of {{ $labels.instance }} has jumped"
          runbook: docs/reference/errors.md#hraftclockjumped
      - alert: HraftErrorsLogged
        expr: sum by (cluster, instance) (increase(hraft_log_messages_total{level=~"error|critical"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: {{ $labels.instance }} has logged errors"
          runbook: docs/reference/errors.md#hrafterrorslogged
      - alert: HraftDiskFillsUp
        expr: predict_linear(hraft_disk_free_bytes[1h], 4 * 3600) < 0 and hraft_disk_free_bytes < 10 * 1024 * 1024 * 1024
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: the disk of {{ $labels.instance }} will be full within four hours"
          runbook: docs/reference/errors.md#hraftdiskfillsup
      - alert: HraftStoreFillsUp
        expr: hraft_store_size_bytes / hraft_store_quota_bytes >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: the store uses 80 % or more of the quota of {{ $labels.instance }}"
          runbook: docs/reference/errors.md#hraftstorefillsup
      - alert: HraftLeasesRunOut
        expr: max by (cluster) (hraft_store_granted_leases) >= 80000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: 80 % or more of all leases are in use, and each lock needs one"
          runbook: docs/reference/errors.md#hraftleasesrunout
      - alert: HraftDiskErrors
        expr: increase(hraft_disk_errors_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "cluster {{ $labels.cluster }}: disk writes of {{ $labels.instance }} have failed"
          runbook: docs/reference/errors.md#hraftdiskerrors
      - alert: HraftSlowDisk
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(hraft_disk_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: the p99 of disk syncs on {{ $labels.instance }} is above 100 ms"
          runbook: docs/reference/errors.md#hraftslowdisk
      - alert: HraftLeaderChangesOften
        expr: max by (cluster) (increase(hraft_raft_leader_changes_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: the leader has changed more than five times in 15 minutes"
          runbook: docs/reference/errors.md#hraftleaderchangesoften
      - alert: HraftMemberSilent
        expr: hraft_peer_contact_age_seconds > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: {{ $labels.peer }} has not responded to the leader {{ $labels.instance }} for more than 30 s"
          runbook: docs/reference/errors.md#hraftmembersilent
      - alert: HraftMemberLags
        expr: hraft_peer_lag_entries > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: {{ $labels.peer }} is more than 10,000 log entries behind the leader"
          runbook: docs/reference/errors.md#hraftmemberlags
      - alert: HraftSlowWrites
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(hraft_http_request_seconds_bucket{kind="write"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: the p99 of writes through {{ $labels.instance }} is above one second"
          runbook: docs/reference/errors.md#hraftslowwrites
      - alert: HraftRequestsFail
        expr: sum by (cluster, instance) (rate(hraft_http_requests_total{status="5xx"}[5m])) / sum by (cluster, instance) (rate(hraft_http_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: more than 5 % of the requests to {{ $labels.instance }} fail"
          runbook: docs/reference/errors.md#hraftrequestsfail
      - alert: HraftFilesRunOut
        expr: process_open_fds{job=~"(.*/)?hraft.*"} / process_max_fds{job=~"(.*/)?hraft.*"} > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: {{ $labels.instance }} uses more than 90 % of its open files"
          runbook: docs/operate/running.md#open-files
      - alert: HraftConnectionsRunOut
        expr: >-
          hraft_http_connections / hraft_http_connections_limit >= 0.6
          or (hraft_http_connections / hraft_http_connections_limit >= 0.375
          and hraft_http_watchers / hraft_http_connections_limit >= 0.375)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: {{ $labels.instance }} lacks the connections for the clients of a failed node"
          runbook: docs/operate/running.md#many-programs
      - alert: HraftCertificateEnds
        expr: hraft_certificate_expires_timestamp_seconds - time() < 14 * 24 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: a certificate or CA that {{ $labels.instance }} needs for {{ $labels.use }} expires within two weeks"
          runbook: docs/reference/errors.md#hraftcertificateends
      - alert: HraftCertificateFilesInvalid
        expr: hraft_certificate_info{error!=""}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "cluster {{ $labels.cluster }}: {{ $labels.instance }} cannot use its certificate files, and would not start again: {{ $labels.error }}"
          runbook: docs/reference/errors.md#hraftcertificatefilesinvalid
