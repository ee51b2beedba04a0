# For `promtool test rules`. Each job is a cluster, whose fault lasts until minute 10. The job `well`
# has each fault for two minutes only. In `failing`, the leader changes in minute 4.
rule_files: [../../../docker/monitoring/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'stele_archive_age_seconds{job="behind", instance="m1"}', values: 0+60x9 0+0x5}
      - {series: 'stele_archive_age_seconds{job="behind", instance="m2"}', values: 0+0x15}
      - {series: 'stele_archive_age_seconds{job="well", instance="m1"}', values: 0+0x6 70 130 0+0x6}
      - {series: 'stele_archive_failing_tasks{job="failing", instance="m1"}', values: 1+0x3 0+0x11}
      - {series: 'stele_archive_failing_tasks{job="failing", instance="m2"}', values: 0+0x3 2+0x5 0+0x5}
      - {series: 'stele_archive_failing_tasks{job="well", instance="m1"}', values: 0+0x6 1 1 0+0x6}
      - {series: 'stele_archive_enabled{job="mixed", instance="m1"}', values: 1+0x15}
      - {series: 'etcd_server_is_leader{job="mixed", instance="m1"}', values: 0+0x9 1+0x5}
      - {series: 'etcd_server_is_leader{job="mixed", instance="etcd"}', values: 1+0x9 0+0x5}
      - {series: 'stele_archive_enabled{job="well", instance="m1"}', values: 1+0x15}
      - {series: 'etcd_server_is_leader{job="well", instance="m1"}', values: 1+0x6 0 0 1+0x6}
      - {series: 'stele_archive_enabled{job="no archive", instance="m1"}', values: 0+0x15}
      - {series: 'etcd_server_is_leader{job="no archive", instance="m1"}', values: 1+0x15}
    alert_rule_test:
      - {alertname: SteleArchiveBehind, eval_time: 6m, exp_alerts: []}
      - alertname: SteleArchiveBehind
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: behind}
            exp_annotations:
              summary: "a restore from the archive may lack the last 8m 0s: see the members' logs"
      - {alertname: SteleArchiveBehind, eval_time: 11m, exp_alerts: []}
      - {alertname: SteleArchiveFailing, eval_time: 4m, exp_alerts: []}
      - alertname: SteleArchiveFailing
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: failing}
            exp_annotations:
              summary: "a task of the archive, such as a base or a deletion, keeps failing: see the leader's log"
      - {alertname: SteleArchiveFailing, eval_time: 11m, exp_alerts: []}
      - alertname: SteleArchiveWithoutWriter
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: mixed}
            exp_annotations:
              summary: "no member with --stele-archive is the leader, so nothing is archived"
      - {alertname: SteleArchiveWithoutWriter, eval_time: 11m, exp_alerts: []}
