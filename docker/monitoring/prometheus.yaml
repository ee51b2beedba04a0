# Scrapes the members of docker/single.yaml or docker/cluster.yaml. Names that do not resolve are
# skipped.
global:
  scrape_interval: 10s

rule_files:
  - alerts.yaml

scrape_configs:
  # The mixin's rules look for jobs with etcd in their names.
  - job_name: etcd
    dns_sd_configs:
      - names: [stele, stele1, stele2, stele3]
        type: A
        port: 2379
        refresh_interval: 10s
