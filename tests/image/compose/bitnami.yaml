# One member, configured with Bitnami's variables.
#
#   docker compose -p stele-bitnami -f tests/image/compose/bitnami.yaml up
services:
  etcd:
    image: ${STELE_IMAGE:-stele}
    environment:
      - ALLOW_NONE_AUTHENTICATION=yes
      - ETCD_ADVERTISE_CLIENT_URLS=http://etcd:2379
    ports:
      - "127.0.0.1:2379:2379"
    volumes:
      - etcd_data:/bitnami/etcd

volumes:
  etcd_data:
