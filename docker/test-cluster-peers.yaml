# Gives the peers of test-cluster.yaml their own network, so that you can cut off a member while
# clients still reach it. docs/start/containers.md has the commands for the cut.
#
#   docker compose -f docker/test-cluster.yaml -f docker/test-cluster-peers.yaml up --wait

x-cluster: &cluster stele1=http://stele1-peer:2380,stele2=http://stele2-peer:2380,stele3=http://stele3-peer:2380

networks:
  peers:
    internal: true

services:
  stele1:
    environment:
      ETCD_INITIAL_CLUSTER: *cluster
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele1-peer:2380
    networks: {default: {}, peers: {aliases: [stele1-peer]}}

  stele2:
    environment:
      ETCD_INITIAL_CLUSTER: *cluster
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele2-peer:2380
    networks: {default: {}, peers: {aliases: [stele2-peer]}}

  stele3:
    environment:
      ETCD_INITIAL_CLUSTER: *cluster
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://stele3-peer:2380
    networks: {default: {}, peers: {aliases: [stele3-peer]}}
