# Three members on 127.0.0.1:2379, :22379 and :32379, each with its data in a named volume.
#
#   docker compose -p stele-cluster -f docker/cluster.yaml up
#   etcdctl endpoint status --cluster -w table
#
# These members start as etcd's do. We recommend cluster-auto.yaml, which adds automatic replacement.
#
# The volumes are named after the project, so pass the same -p to every command. Without it the project
# is `docker`, as in other repositories with such a folder, and `down --volumes` can delete their data.
#
# Other containers of the project connect to stele1:2379, stele2:2379 and stele3:2379. The members
# advertise 127.0.0.1, which suits only the host. If clients in containers discover members, add
# cluster-internal.yaml.
#
# STELE_PUBLISH_ADDRESS opens the client ports to other machines. The members have no login and no TLS,
# so first read docs/operate/compose.md.
#
# `extends` builds the image. Delete it in a copy of this file outside the clone. For Swarm, delete
# `ports` too: Swarm ignores their address, and publishes them on all addresses of every node.
x-member: &member
  image: ${STELE_IMAGE:-stele}
  extends: {file: image/services.yaml, service: reuse}
  user: "1001:1001"
  restart: unless-stopped
  # A clean stop usually takes under a second. This leaves more margin than Docker's default 10 s.
  stop_grace_period: 30s

x-environment: &environment
  ETCD_DATA_DIR: /var/lib/etcd
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  # This must be the same on all members, because they compute the member and cluster ids from it.
  ETCD_INITIAL_CLUSTER: stele1=http://stele1:2380,stele2=http://stele2:2380,stele3=http://stele3:2380
  # With `auto` on all members, one that has lost its volume or its log replaces itself. Otherwise,
  # add such a member with etcdctl, and start it with `existing`.
  ETCD_INITIAL_CLUSTER_STATE: ${ETCD_INITIAL_CLUSTER_STATE:-new}
  ETCD_INITIAL_CLUSTER_TOKEN: stele-cluster
  # Passed on from your shell. `read` or `write` serves http://localhost:2379/console/.
  ETCD_STELE_CONSOLE:
  # Passed on from your shell: the web pages that may call. By default, those on loopback may.
  ETCD_CORS:

services:
  stele1:
    <<: *member
    extends: {file: image/services.yaml, service: build}
    environment:
      <<: *environment
      ETCD_NAME: stele1
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele1:2380
      # Advertise the host's port, because `etcdctl --cluster` and clientv3's Sync dial this URL.
      ETCD_ADVERTISE_CLIENT_URLS: http://${STELE_ADVERTISE_HOST:-127.0.0.1}:2379
    ports:
      - "${STELE_PUBLISH_ADDRESS:-127.0.0.1}:2379:2379"
    volumes:
      - data1:/var/lib/etcd

  stele2:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: stele2
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele2:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://${STELE_ADVERTISE_HOST:-127.0.0.1}:22379
    ports:
      - "${STELE_PUBLISH_ADDRESS:-127.0.0.1}:22379:2379"
    volumes:
      - data2:/var/lib/etcd

  stele3:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: stele3
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele3:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://${STELE_ADVERTISE_HOST:-127.0.0.1}:32379
    ports:
      - "${STELE_PUBLISH_ADDRESS:-127.0.0.1}:32379:2379"
    volumes:
      - data3:/var/lib/etcd

volumes:
  data1:
  data2:
  data3:
