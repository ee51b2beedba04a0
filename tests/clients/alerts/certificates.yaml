# For `promtool test rules`, whose clock begins at 0. One certificate ends after 20 days and is
# renewed in minute 16. The other ends after 22 days.
rule_files: [../../../docker/monitoring/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - series: stele_certificate_expiry_timestamp_seconds{instance="m1", option="cert-file"}
        values: 1728000+0x15 31536000+0x5
      - series: stele_certificate_expiry_timestamp_seconds{instance="m1", option="peer-cert-file"}
        values: 1900800+0x21
    alert_rule_test:
      - alertname: SteleCertificateExpiring
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: m1, option: cert-file}
            exp_annotations:
              summary: "--cert-file of m1 has less than 21 days left: renew it"
      - alertname: SteleCertificateExpiring
        eval_time: 17m
        exp_alerts: []
