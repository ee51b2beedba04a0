# One member on port 2379, its data in a named volume.
#
#   docker compose -f docker/single.yaml up
#
# A `name:` here would give existing users a new, empty volume; ../compose.yaml has one.
#
# BUILD_IMAGE, GO_IMAGE and RUNTIME_IMAGE name other base images than the Dockerfile's.
services:
  stele:
    image: ${STELE_IMAGE:-stele}
    build:
      context: ..
      dockerfile: docker/Dockerfile
      args:
        BUILD_IMAGE: ${BUILD_IMAGE:-rust:1-bookworm}
        GO_IMAGE: ${GO_IMAGE:-golang:1.26-bookworm}
        RUNTIME_IMAGE: ${RUNTIME_IMAGE:-debian:bookworm-slim}
    user: "1001:1001"
    command:
      - etcd
      - --name=default
      - --data-dir=/var/lib/etcd
      - --listen-client-urls=http://0.0.0.0:2379
      # What clients are told (etcdctl --cluster, clientv3's sync): the published port.
      - --advertise-client-urls=http://localhost:2379
    ports:
      - "2379:2379"
    volumes:
      - data:/var/lib/etcd
    restart: unless-stopped
    # Draining and the last flush are done in well under a second; docker kills after ten.
    stop_grace_period: 30s

volumes:
  data:
