# Three members that restore their cluster from its archive if all of them lose their volumes, and an
# S3 server to try it with. In production, the bucket belongs on other machines than the cluster.
#
#   export COMPOSE_FILE=docker/archive-cluster.yaml COMPOSE_PROJECT_NAME=archived
#   export S3_SECRET=$(openssl rand -hex 16)
#   docker compose up --detach
#   etcdctl put greeting hello
#   docker compose rm --stop --force stele1 stele2 stele3
#   docker volume rm archived_data1 archived_data2 archived_data3
#   docker compose up --detach
#   etcdctl get greeting    # a minute later
#
# Before it restores, the first member watches the archive for 30 s to see that no cluster writes it.
# `docker compose down --volumes` deletes the bucket too. archive.yaml and cluster.yaml explain the other settings.
x-member: &member
  image: ${STELE_IMAGE:-stele}
  extends: {file: image/services.yaml, service: reuse}
  user: "1001:1001"
  restart: unless-stopped
  stop_grace_period: 30s
  depends_on:
    s3:
      condition: service_healthy

x-environment: &environment
  ETCD_DATA_DIR: /var/lib/etcd
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: stele1=http://stele1:2380,stele2=http://stele2:2380,stele3=http://stele3:2380
  # Give a real cluster its own ETCD_INITIAL_CLUSTER_TOKEN before its first start. An archive that was
  # written with another token is not restored.
  # With `auto`, one member restores and the others join it.
  ETCD_INITIAL_CLUSTER_STATE: auto
  ETCD_STELE_ARCHIVE: s3://backup/cluster
  ETCD_STELE_ARCHIVE_RESTORE: "true"
  # Passed on from your shell. `read` or `write` serves http://localhost:2379/console/.
  ETCD_STELE_CONSOLE:
  # Passed on from your shell: the web pages that may call. By default, those on loopback may.
  ETCD_CORS:
  AWS_ENDPOINT_URL: http://s3:9000
  AWS_ACCESS_KEY_ID: stele
  AWS_SECRET_ACCESS_KEY: ${S3_SECRET:?set it to a random password for the bucket, of at least 8 characters}

services:
  stele1:
    <<: *member
    extends: {file: image/services.yaml, service: build}
    environment:
      <<: *environment
      ETCD_NAME: stele1
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele1:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://127.0.0.1:2379
    ports:
      - "127.0.0.1:2379:2379"
    volumes:
      - data1:/var/lib/etcd

  stele2:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: stele2
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele2:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://127.0.0.1:22379
    ports:
      - "127.0.0.1:22379:2379"
    volumes:
      - data2:/var/lib/etcd

  stele3:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: stele3
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele3:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://127.0.0.1:32379
    ports:
      - "127.0.0.1:32379:2379"
    volumes:
      - data3:/var/lib/etcd

  s3:
    extends:
      file: archive.yaml
      service: s3
    restart: unless-stopped

volumes:
  data1:
  data2:
  data3:
  bucket:
