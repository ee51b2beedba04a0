# Alerts for operators. They can be used together with those of etcd's monitoring mixin.
groups:
  - name: stele
    rules:
      - alert: SteleMemberDown
        expr: up{job=~".*etcd.*"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: SteleNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader: it takes no writes"
      - alert: SteleAlarm
        expr: max by (alarm_type, server_id) (etcd_debugging_server_alarms) == 1
        labels: {severity: critical}
        annotations:
          summary: "alarm {{ $labels.alarm_type }} of member {{ $labels.server_id }}"
      - alert: SteleQuotaNear
        expr: stele_space_used_bytes / stele_space_limit_bytes > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used 90 % of its limit: delete keys and compact, or add space"
      - alert: SteleDiskNearlyFull
        expr: >-
          stele_space_disk_free_bytes < etcd_mvcc_db_total_size_in_bytes / 10 + 128 * 1024 * 1024
          or stele_space_disk_full == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} is nearly full: free or add space"
      - alert: SteleSlowDisk
        expr: quantile_over_time(0.5, stele_disk_sync_seconds[2m]) > 0.1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "syncs of {{ $labels.instance }} take {{ $value | humanizeDuration }}: the cluster may have no member to spare"
      - alert: SteleWritesStopped
        expr: avg_over_time(stele_storage_writes_stopped[2m]) > 0.5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the disk of {{ $labels.instance }} does not keep up with what is written"
      - alert: SteleArchiveBehind
        expr: max by (job) (stele_archive_age_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a restore from the archive may lack the last {{ $value | humanizeDuration }}: see the members' logs"
      - alert: SteleArchiveFailing
        expr: max by (job) (stele_archive_failing_tasks) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a task of the archive, such as a base or a deletion, keeps failing: see the leader's log"
      - alert: SteleArchiveWithoutWriter
        expr: >-
          max by (job) (stele_archive_enabled) == 1
          unless max by (job) (stele_archive_enabled * etcd_server_is_leader) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "no member with --stele-archive is the leader, so nothing is archived"
      - alert: SteleStorageErrors
        expr: stele_storage_background_errors > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its store"
      - alert: SteleMemberDamaged
        expr: stele_member_damaged == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a damaged file or wrong data, and is not repaired yet: see its log"
      # Every member reports the findings, also those about its peers.
      - alert: SteleMemberDataDiffers
        expr: max by (job, member) (stele_member_data_differs) == 1
        labels: {severity: critical}
        annotations:
          summary: "the data of member {{ $labels.member }} differs from the other members': follow the runbook"
      - alert: SteleTwoHistories
        expr: max by (job) (stele_peers_with_another_history) > 0
        labels: {severity: critical}
        annotations:
          summary: "some members were wiped or restored, and others were not: follow the runbook"
      # The hour allows for the first comparison after the whole cluster was stopped.
      - alert: SteleComparisonOverdue
        expr: max by (job) (stele_hash_comparison_overdue_seconds) > 6 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the comparison of the members' data is {{ $value | humanizeDuration }} overdue: see the leader's log"
      - alert: SteleDataDirReplaced
        expr: stele_data_dir_replaced == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} writes to files that its next start will not see: see its log"
      # A repair during the start can precede the first scrape, so `increase` alone would miss it.
      - alert: SteleMemberRepaired
        expr: >-
          increase(stele_repairs_total[1h]) > 0
          or (stele_repairs_total > 0 and ignoring (kind) time() - process_start_time_seconds < 3600)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired itself ({{ $labels.kind }}): check its disk"
      - alert: SteleCertificateExpiring
        expr: stele_certificate_expiry_timestamp_seconds - time() < 21 * 24 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "--{{ $labels.option }} of {{ $labels.instance }} has less than 21 days left: renew it"
