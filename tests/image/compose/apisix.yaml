# The etcd service of APISIX's compose file. It uses Bitnami's variables and enables the obsolete v2
# API.
services:
  etcd:
    image: ${STELE_IMAGE:-stele}
    restart: always
    volumes:
      - etcd_data:/bitnami/etcd
    environment:
      ETCD_ENABLE_V2: "true"
      ALLOW_NONE_AUTHENTICATION: "yes"
      ETCD_ADVERTISE_CLIENT_URLS: "http://etcd:2379"
      ETCD_LISTEN_CLIENT_URLS: "http://0.0.0.0:2379"
    ports:
      - "127.0.0.1:2379:2379/tcp"

volumes:
  etcd_data:
