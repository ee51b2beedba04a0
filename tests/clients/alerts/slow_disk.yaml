# For `promtool test rules`. The disk of m1 is slow for six minutes. That of m2 stalls once.
rule_files: [../../../docker/monitoring/alerts.yaml]
tests:
  - interval: 30s
    input_series:
      - series: stele_disk_sync_seconds{instance="m1"}
        values: 0.2+0x12 0.002+0x8
      - series: stele_disk_sync_seconds{instance="m2"}
        values: 0.002+0x5 10 0.002+0x14
    alert_rule_test:
      - alertname: SteleSlowDisk
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: m1}
            exp_annotations:
              summary: "syncs of m1 take 200ms: the cluster may have no member to spare"
      - alertname: SteleSlowDisk
        eval_time: 9m
        exp_alerts: []
