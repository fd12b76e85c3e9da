# Prometheus alert rules for Sluice. Add this file to `rule_files`.
# See docs/features/fleet/fleet.md.
groups:
  # From `sluice fleet status --serve`.
  - name: sluice-fleet
    rules:
      - alert: SluiceFleetExporterBlind
        expr: sluice_fleet_centre_up == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The fleet exporter cannot read the status topic"
          description: "No gateway alert can fire. The standard error of `sluice fleet status --serve` has the cause."
      - alert: SluiceGatewaySilent
        expr: sluice_fleet_gateway_state == 3
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.site }}/{{ $labels.node }} is silent"
          description: "It is down, its link is down, its mirror is paused, or its monthly cap is used up."
      - alert: SluiceGatewayError
        expr: sluice_fleet_gateway_state == 2
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.site }}/{{ $labels.node }} refuses records"
          description: "`sluice fleet status` shows the problem."
      - alert: SluiceGatewayWarning
        expr: sluice_fleet_gateway_state == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.site }}/{{ $labels.node }} reports a problem"
          description: "`sluice fleet status` shows the problem."
      - alert: SluiceGatewayLostRecords
        expr: increase(sluice_fleet_missing_records_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.site }}/{{ $labels.node }} has lost records that the centre does not have"
          description: "They were deleted during an outage, or the centre lost them. See `sluice mirror status`."
      - alert: SluiceGatewayDiskLow
        expr: sluice_fleet_disk_free_bytes / sluice_fleet_disk_bytes < 0.05
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.site }}/{{ $labels.node }} has less than 5 % of its disk free"
          description: "Lower the retention or storage.bytes.max, or remove other files."

  # From brokers that Prometheus scrapes directly.
  - name: sluice-broker
    rules:
      - alert: SluiceDiskFull
        expr: max without (shard) (sluice_disk_full) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses records because its disk is full"
          description: "Free space or lower the retention. `sluice status` names the limit."
      - alert: SluiceDiskFailed
        expr: max without (shard) (sluice_journal_failed) == 1 or max without (shard) (sluice_disk_read_only) == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk"
          description: "Check the kernel log and the storage device."
      - alert: SluicePartitionsStopped
        expr: sum without (shard) (sluice_partitions_stopped) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has stopped partitions"
          description: "Corruption or a disk failure. The log names the files."
      - alert: SluiceLossRecorded
        expr: sum without (shard) (sluice_recent_losses) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reports lost records"
          description: "sluice losses names the offsets, the readers and the causes."
      - alert: SluiceStateUnavailable
        expr: sum without (shard) (sluice_state_partitions_unavailable) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} failed to load an internal topic"
          description: "Groups, mirrors, transforms or MQTT are unavailable. The log names the partition."
      - alert: SluiceCertificateExpiring
        expr: max without (shard) (sluice_certificate_expiry_time_seconds) - time() < 30 * 86400
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.key }} of {{ $labels.owner }} on {{ $labels.instance }} expires within 30 days"
          description: "Replace the file. No restart is needed."
      - alert: SluiceShardSilent
        expr: sluice_shards_silent > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A shard of {{ $labels.instance }} does not respond"
          description: "Collect `sluice support-bundle` and restart the broker."
      - alert: SluiceRestarting
        expr: changes(sluice_start_time_seconds[1h]) > 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} restarts repeatedly"
          description: "The log has the reason for each exit."
      - alert: SluiceFlushSlow
        expr: histogram_quantile(0.99, sum without (shard) (rate(sluice_disk_durable_write_seconds_bucket[15m]))) > 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Flushes of {{ $labels.instance }} take more than a second"
          description: "That is the first sign of a failing card. Run `sluice doctor`."
      - alert: SluiceMemoryTight
        expr: max without (shard) (sluice_memory_tight) == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} stays near its memory limit"
          description: "Clients are slowed down. Raise `memory` or reduce the load."
      - alert: SluiceLimitReached
        expr: sum without (shard) (increase(sluice_limit_reached_total[15m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps reaching the limit {{ $labels.limit }}"
          description: "The log names the key to change."
      - alert: SluiceNoQuorum
        expr: max without (shard) (sluice_cluster_quorum) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not reach a majority of its cluster"
          description: "See `sluice cluster health`."
      - alert: SluiceClockSkewed
        expr: max without (shard) (sluice_cluster_clock_skew_seconds) > 300
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} sees a wrong clock on node {{ $labels.node }}"
          description: "See `sluice cluster health`."
      - alert: SluiceTimeNotAgreed
        expr: max without (shard) (sluice_cluster_time_agreed) == 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Nothing expires on {{ $labels.instance }}: no majority of clocks agrees"
          description: "See `sluice status`."
      - alert: SluicePartitionsLeaderless
        expr: max without (shard) (sluice_partitions_leaderless) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows partitions without a leader"
          description: "See `sluice cluster health`."
      - alert: SluicePartitionsUnderReplicated
        expr: sum without (shard) (sluice_partitions_under_replicated) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} leads under-replicated partitions"
          description: "See `sluice cluster health`."
      - alert: SluiceMirrorLinkDown
        expr: max without (shard) (sluice_mirror_link_state{state="down"}) == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Mirror {{ $labels.mirror }} of {{ $labels.instance }} does not reach the centre"
          description: "`sluice mirror status` shows the last failure."
      - alert: SluiceReaderOrphaned
        expr: max without (shard) (sluice_reader_orphaned_topics) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps records for {{ $labels.kind }} {{ $labels.reader }}, whose settings are gone"
          description: "Restore the settings, or run the command that `sluice status` gives."
      - alert: SluiceMirrorBehind
        expr: max without (shard) (sluice_mirror_oldest_unmirrored_age_seconds) > 3600
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Mirror {{ $labels.mirror }} of {{ $labels.instance }} is more than an hour behind"
          description: "See `sluice mirror status`. Raise the threshold for mirrors with windows."
      - alert: SluiceMirrorLostRecords
        expr: sum without (shard) (increase(sluice_mirror_missing_records_total[1h])) > 0
        labels:
          severity: critical
        annotations:
          summary: "Mirror {{ $labels.mirror }} of {{ $labels.instance }} has lost records"
          description: "They were deleted during an outage, or the centre lost them."
      - alert: SluiceMirrorDeadLetters
        expr: sum without (shard) (increase(sluice_mirror_dead_letters_total[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Mirror {{ $labels.mirror }} of {{ $labels.instance }} has new dead letters"
          description: "Remove the cause at the centre, then run `sluice mirror retry`."
      - alert: SluiceTierUploadsLate
        expr: max without (shard) (sluice_tier_upload_late_seconds) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is late with its uploads to the bucket"
          description: "A restore would lack those records. See `sluice tier status`."
      - alert: SluiceTierFenced
        expr: max without (shard) (sluice_tier_fenced) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not own its site in the bucket"
          description: "It uploads and evicts nothing. `sluice status` says what to do."
      - alert: SluiceTierWarning
        expr: max without (shard) (sluice_tier_warnings) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has a lasting problem with its bucket"
          description: "See `sluice status`."
      - alert: SluiceTransformStalled
        expr: max without (shard) (sluice_transform_stalled) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Transform {{ $labels.transform }} of {{ $labels.instance }} is stalled"
          description: "`sluice transform list` shows the fault."
