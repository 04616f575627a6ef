# Alerts for Prometheus: docs/monitoring.md says what to do about each.
# What a server says that has lost the quorum is not counted: others may have taken over what it led. It has alerts of its own.
groups:
  - name: dohle
    rules:
      - alert: ServerDown
        expr: up{job="dohle"} == 0
        for: 1m
        labels: {severity: page}
        annotations: {summary: "{{ $labels.instance }} does not answer"}
      - alert: PartitionsWithoutLeader
        expr: max(dohle_leaderless_partitions unless on (instance) dohle_ready == 0) > 0
        for: 1m
        labels: {severity: page}
        annotations: {summary: "{{ $value }} partitions can be neither written nor read"}
      - alert: TooFewReplicasInSync
        expr: sum(dohle_under_min_isr_partitions unless on (instance) dohle_ready == 0) > 0
        for: 1m
        labels: {severity: page}
        annotations: {summary: "{{ $value }} partitions refuse producers with acks=all"}
      - alert: NoClusterLeader
        expr: sum(dohle_zab_role{role="leader"}) != 1
        for: 1m
        labels: {severity: page}
        annotations: {summary: "{{ $value }} servers lead the cluster: topics and options cannot be changed"}
      - alert: LogDirectoryFailed
        expr: dohle_log_dir_online == 0
        labels: {severity: page}
        annotations: {summary: "{{ $labels.dir }} on {{ $labels.instance }} is offline"}
      - alert: DiskStalled
        expr: dohle_log_dir_stalled == 1
        for: 1m
        labels: {severity: page}
        annotations: {summary: "{{ $labels.dir }} on {{ $labels.instance }} hangs or is very slow"}
      - alert: DiskFull
        expr: dohle_log_dir_full == 1
        labels: {severity: page}
        annotations: {summary: "{{ $labels.dir }} on {{ $labels.instance }} refuses producers"}
      - alert: LogDamageNotRepaired
        expr: dohle_log_damaged_replicas > 0
        for: 10m
        labels: {severity: page}
        annotations: {summary: "{{ $value }} damaged replicas on {{ $labels.instance }} are not repaired ({{ $labels.status }}): run dohle explain"}
      - alert: DiskFullSoon
        expr: predict_linear(dohle_log_dir_free_bytes[6h], 2 * 86400) < dohle_log_dir_min_free_bytes
        for: 30m
        labels: {severity: ticket}
        annotations: {summary: "{{ $labels.dir }} on {{ $labels.instance }} will be full within two days"}
      - alert: MetadataDamaged
        expr: dohle_metadata_damage_total > 0
        labels: {severity: ticket}
        annotations: {summary: "{{ $labels.instance }} has found damaged metadata ({{ $labels.kind }}) since its start: read its log and check its disk"}
      - alert: LogDamageFound
        # Damage that is found at startup precedes the first scrape, so it is no increase.
        expr: increase(dohle_log_damage_found_total[1h]) > 0 or (dohle_log_damage_found_total > 0 and time() - process_start_time_seconds < 3600)
        labels: {severity: ticket}
        annotations: {summary: "{{ $labels.instance }} has found damaged log files: read its log and check its disk"}
      - alert: ScrubOverdue
        expr: time() - (dohle_log_scrub_last_pass_time_seconds > 0 or (process_start_time_seconds and dohle_log_scrub_last_pass_time_seconds)) > 14 * 86400
        labels: {severity: ticket}
        annotations: {summary: "{{ $labels.instance }} has not verified all its logs for two weeks"}
      - alert: ServerNotReady
        expr: dohle_ready == 0
        for: 5m
        labels: {severity: ticket}
        annotations: {summary: "{{ $labels.instance }} runs, and the cluster does without it: its /health/ready says why"}
      - alert: UnderReplicated
        expr: sum(dohle_under_replicated_partitions unless on (instance) dohle_ready == 0) > 0
        for: 15m
        labels: {severity: ticket}
        annotations: {summary: "{{ $value }} partitions lack a replica"}
      - alert: RecordsLost
        expr: increase(dohle_unclean_elections_total[10m]) > 0
        labels: {severity: ticket}
        annotations: {summary: "{{ $labels.instance }} leads partitions without all of their records, after an unclean election"}
      - alert: CertificateEndsSoon
        expr: dohle_certificate_end_time_seconds - time() < 14 * 86400
        labels: {severity: ticket}
        annotations: {summary: "The certificate of {{ $labels.listener }} on {{ $labels.instance }} ends within two weeks"}
      - alert: NotCompacted
        expr: dohle_log_cleaner_uncleanable_partitions > 0 or dohle_log_cleaner_dead_threads > 0
        for: 15m
        labels: {severity: ticket}
        annotations: {summary: "Compacted topics on {{ $labels.instance }} grow"}
      - alert: TransactionHangs
        expr: dohle_partitions_with_late_transactions > 0
        for: 5m
        labels: {severity: ticket}
        annotations: {summary: "Consumers that read only what is committed are held up on {{ $value }} partitions"}
      - alert: ConnectionsRefused
        expr: increase(dohle_connections_refused_total[5m]) > 0
        for: 10m
        labels: {severity: ticket}
        annotations: {summary: "{{ $labels.instance }} refuses connections: {{ $labels.limit }}"}
