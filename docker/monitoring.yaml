# Prometheus and Grafana beside a member or a cluster, with a dashboard:
#
#   docker compose -p stele-single -f docker/single.yaml -f docker/monitoring.yaml up
#   docker compose -p stele-cluster -f docker/cluster.yaml -f docker/monitoring.yaml up
#
# Grafana is on http://localhost:3000, Prometheus on http://localhost:9090. Neither has a login, so
# STELE_PUBLISH_ADDRESS does not open them. The dashboards and alerts of etcd's monitoring mixin work
# as they are.
#
# For Swarm, delete `ports`: Swarm ignores their address, and publishes them on all addresses of every node.
services:
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    command:
      - --config.file=/etc/prometheus/prometheus.yaml
      - --storage.tsdb.retention.time=7d
      # By default, pages of any site may read the metrics through a browser.
      - --web.cors.origin=http://localhost:9090
    ports:
      - "127.0.0.1:9090:9090"
    volumes:
      - ./monitoring/prometheus.yaml:/etc/prometheus/prometheus.yaml:ro
      - ./monitoring/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus
    restart: unless-stopped

  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    environment:
      # The administrator would have a well-known password, and could reach the members through a data source.
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/stele/dashboard.json
    ports:
      - "127.0.0.1:3000:3000"
    volumes:
      - ./monitoring/grafana-source.yaml:/etc/grafana/provisioning/datasources/stele.yaml:ro
      - ./monitoring/grafana-dashboards.yaml:/etc/grafana/provisioning/dashboards/stele.yaml:ro
      - ./monitoring/dashboard.json:/etc/stele/dashboard.json:ro
    depends_on:
      - prometheus
    restart: unless-stopped

volumes:
  prometheus:
