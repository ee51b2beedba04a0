# Three members for tests, on 127.0.0.1:2379, :22379 and :32379.
#
#   make image    # or `docker compose build`
#   docker compose -f docker/test-cluster.yaml up --wait
#   docker compose -f docker/test-cluster.yaml down --volumes
#
# STELE_PORT_1, STELE_PORT_2 and STELE_PORT_3 choose other ports. A second copy also needs its own
# project name, from -p.
#
# Each member has an anonymous volume. So its data survives `kill`, and an `up` that replaces the
# container. After `down`, the next cluster starts empty. For data that must last, use cluster.yaml.
#
# A copy of this file works in any repository, given the image. Services that you add reach all members
# at dns:///stele:2379, and single ones at stele1:2379, stele2:2379 and stele3:2379.
name: stele-test-cluster

x-member: &member
  image: ${STELE_IMAGE:-stele}
  volumes: [/var/lib/etcd]
  healthcheck:
    test: [CMD, stele, healthcheck]
    interval: 1s
    retries: 60

x-environment: &environment
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: stele1=http://stele1-peer:2380,stele2=http://stele2-peer:2380,stele3=http://stele3-peer:2380
  # Any client may use `stele fault` and `stele reset`, or only root with authentication on.
  # No call fails until a client adds a rule.
  ETCD_STELE_FAULTS: "true"
  # Passed on from your shell: the web pages that may call. By default, those on loopback may.
  ETCD_CORS:
  # Give these a value here. Without one, they come from your shell.
  ETCD_STELE_CONSOLE: # `read` or `write` serves http://localhost:2379/console/.
  ETCD_STELE_TAKE_TURNS: # The prefixes of contested keys.

# The peers have their own network, so that you can cut off a member while clients still reach it.
networks:
  peers:
    internal: true

# The members advertise the host's ports, because `etcdctl --cluster` and clientv3's Sync dial them.
services:
  stele1:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: stele1
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele1-peer:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://127.0.0.1:${STELE_PORT_1:-2379}
    networks: {default: {aliases: [stele]}, peers: {aliases: [stele1-peer]}}
    ports: ["127.0.0.1:${STELE_PORT_1:-2379}:2379"]

  stele2:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: stele2
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele2-peer:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://127.0.0.1:${STELE_PORT_2:-22379}
    networks: {default: {aliases: [stele]}, peers: {aliases: [stele2-peer]}}
    ports: ["127.0.0.1:${STELE_PORT_2:-22379}:2379"]

  stele3:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: stele3
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele3-peer:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://127.0.0.1:${STELE_PORT_3:-32379}
    networks: {default: {aliases: [stele]}, peers: {aliases: [stele3-peer]}}
    ports: ["127.0.0.1:${STELE_PORT_3:-32379}:2379"]
