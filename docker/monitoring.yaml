# Prometheus and Grafana beside a member or a cluster, with a dashboard:
#
#   docker compose -p stele-single -f docker/single.yaml -f docker/monitoring.yaml up
#   docker compose -p stele-cluster -f docker/cluster.yaml -f docker/monitoring.yaml up
#
# Grafana is on http://localhost:3000 without a login, Prometheus on http://localhost:9090. The
# dashboards and alerts of etcd's monitoring mixin work as they are.
services:
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    command:
      - --config.file=/etc/prometheus/prometheus.yaml
      - --storage.tsdb.retention.time=7d
    ports:
      - "9090:9090"
    volumes:
      - ./monitoring/prometheus.yaml:/etc/prometheus/prometheus.yaml:ro
      - ./monitoring/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus
    restart: unless-stopped

  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/stele/dashboard.json
    ports:
      - "3000:3000"
    volumes:
      - ./monitoring/grafana-source.yaml:/etc/grafana/provisioning/datasources/stele.yaml:ro
      - ./monitoring/grafana-dashboards.yaml:/etc/grafana/provisioning/dashboards/stele.yaml:ro
      - ./monitoring/dashboard.json:/etc/stele/dashboard.json:ro
    depends_on:
      - prometheus
    restart: unless-stopped

volumes:
  prometheus:
