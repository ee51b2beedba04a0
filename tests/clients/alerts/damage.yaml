# For `promtool test rules`, whose clock begins at 0. m1 stays damaged until minute 20. m2 repairs its
# store in minute 3. m3 starts in minute 5, and has replaced itself before its first scrape.
# The volume of m3 is mounted in minute 6.
rule_files: [../../../docker/monitoring/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'stele_member_damaged{instance="m1"}', values: 1+0x19 0+0x50}
      - {series: 'stele_member_damaged{instance="m2"}', values: 0 1 1 0+0x67}
      - {series: 'stele_repairs_total{instance="m2", kind="store"}', values: 0 0 0 1+0x67}
      - {series: 'process_start_time_seconds{instance="m2"}', values: -86400+0x70}
      - {series: 'stele_repairs_total{instance="m3", kind="store"}', values: _x5 0+0x65}
      - {series: 'stele_repairs_total{instance="m3", kind="member"}', values: _x5 1+0x65}
      - {series: 'process_start_time_seconds{instance="m3"}', values: _x5 300+0x65}
      - {series: 'stele_data_dir_replaced{instance="m3"}', values: _x5 0 1+0x64}
    alert_rule_test:
      - {alertname: SteleDataDirReplaced, eval_time: 6m, exp_alerts: []}
      - alertname: SteleDataDirReplaced
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: m3}
            exp_annotations:
              summary: "m3 writes to files that its next start will not see: see its log"
      - {alertname: SteleMemberDamaged, eval_time: 2m, exp_alerts: []}
      - alertname: SteleMemberDamaged
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: m1}
            exp_annotations:
              summary: "m1 has a damaged file or wrong data, and is not repaired yet: see its log"
      - {alertname: SteleMemberDamaged, eval_time: 21m, exp_alerts: []}
      - {alertname: SteleMemberRepaired, eval_time: 2m, exp_alerts: []}
      - alertname: SteleMemberRepaired
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: m2, kind: store}
            exp_annotations:
              summary: "m2 has repaired itself (store): check its disk"
          - exp_labels: {severity: warning, instance: m3, kind: member}
            exp_annotations:
              summary: "m3 has repaired itself (member): check its disk"
      - {alertname: SteleMemberRepaired, eval_time: 70m, exp_alerts: []}
