# For `promtool test rules`. In the job "wrong", two members report the same finding until hour 2. In
# "stuck", no comparison completes. "woken" was stopped for a week, and compares within half an hour.
rule_files: [../../../docker/monitoring/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'stele_member_data_differs{job="wrong", instance="m1", member="3c"}', values: 1+0x120 stale}
      - {series: 'stele_member_data_differs{job="wrong", instance="m2", member="3c"}', values: 1+0x120 stale}
      - {series: 'stele_peers_with_another_history{job="wiped", instance="m1"}', values: 0 0 1 1 0}
      - {series: 'stele_hash_comparison_overdue_seconds{job="stuck", instance="m1"}', values: 0+60x500}
      - {series: 'stele_hash_comparison_overdue_seconds{job="woken", instance="m1"}', values: 604800+60x30 0+0x470}
    alert_rule_test:
      - alertname: SteleMemberDataDiffers
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: wrong, member: 3c}
            exp_annotations:
              summary: "the data of member 3c differs from the other members': follow the runbook"
      - {alertname: SteleMemberDataDiffers, eval_time: 122m, exp_alerts: []}
      - alertname: SteleTwoHistories
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: wiped}
            exp_annotations:
              summary: "some members were wiped or restored, and others were not: follow the runbook"
      - {alertname: SteleTwoHistories, eval_time: 4m, exp_alerts: []}
      - {alertname: SteleComparisonOverdue, eval_time: 25m, exp_alerts: []}
      - {alertname: SteleComparisonOverdue, eval_time: 6h, exp_alerts: []}
      - alertname: SteleComparisonOverdue
        eval_time: 8h
        exp_alerts:
          - exp_labels: {severity: warning, job: stuck}
            exp_annotations:
              summary: "the comparison of the members' data is 8h 0m 0s overdue: see the leader's log"
