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
          summary: "{{ $labels.instance }} has used 90 % of its limit: delete keys, compact or add space"
      - alert: SteleDiskNearlyFull
        expr: stele_space_disk_free_bytes < etcd_mvcc_db_total_size_in_bytes / 10 + 128 * 1024 * 1024
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} is nearly full: free or add space"
      - alert: SteleWritesStopped
        expr: min_over_time(stele_storage_writes_stopped[2m]) == 1
        labels: {severity: critical}
        annotations:
          summary: "the disk of {{ $labels.instance }} does not keep up with what is written"
      - alert: SteleStorageErrors
        expr: stele_storage_background_errors > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its store"
