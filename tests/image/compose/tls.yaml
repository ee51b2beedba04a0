# One member, configured with variables and with TLS for clients and peers. The mounted directory
# has the member's certificate and key, and the CA certificate.
#
#   TLS_DIRECTORY=/etc/etcd/tls docker compose -p stele-tls -f tests/image/compose/tls.yaml up
services:
  etcd:
    image: ${STELE_IMAGE:-stele}
    environment:
      ETCD_NAME: etcd
      ETCD_DATA_DIR: /etcd-data
      ETCD_LISTEN_CLIENT_URLS: https://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: https://localhost:2379
      ETCD_LISTEN_PEER_URLS: https://0.0.0.0:2380
      ETCD_INITIAL_ADVERTISE_PEER_URLS: https://localhost:2380
      ETCD_INITIAL_CLUSTER: etcd=https://localhost:2380
      ETCD_CERT_FILE: /tls/server.pem
      ETCD_KEY_FILE: /tls/server.pem
      ETCD_PEER_CERT_FILE: /tls/server.pem
      ETCD_PEER_KEY_FILE: /tls/server.pem
      # For etcdctl in the container.
      ETCDCTL_ENDPOINTS: https://localhost:2379
      ETCDCTL_CACERT: /tls/users-ca.pem
    ports: ["127.0.0.1:2379:2379"]
    volumes:
      - "${TLS_DIRECTORY:-./tls}:/tls:ro"
      - data:/etcd-data

volumes:
  data:
