# Makes the members of cluster.yaml advertise their service names, for clients in the same compose
# project that discover members (`etcdctl --cluster`, clientv3's Sync):
#
#   docker compose -p stele-cluster -f docker/cluster.yaml -f docker/cluster-internal.yaml up
#
# The host still reaches the published ports, but cannot use the addresses that it discovers.
services:
  stele1:
    environment:
      ETCD_ADVERTISE_CLIENT_URLS: http://stele1:2379
  stele2:
    environment:
      ETCD_ADVERTISE_CLIENT_URLS: http://stele2:2379
  stele3:
    environment:
      ETCD_ADVERTISE_CLIENT_URLS: http://stele3:2379
