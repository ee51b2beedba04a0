# The three members of cluster.yaml, with `--initial-cluster-state auto`: a member that has lost its
# volume or its log replaces itself. The first start takes ten seconds, and needs all three members.
#
#   docker compose -p stele-cluster -f docker/cluster-auto.yaml up --wait
#
# cluster.yaml explains the project's name.
# Both files use the same containers and volumes, so a cluster can change to this file with its data.
x-environment: &environment
  ETCD_INITIAL_CLUSTER_STATE: ${ETCD_INITIAL_CLUSTER_STATE:-auto}

services:
  stele1:
    extends: {file: cluster.yaml, service: stele1}
    environment: *environment
  stele2:
    extends: {file: cluster.yaml, service: stele2}
    environment: *environment
  stele3:
    extends: {file: cluster.yaml, service: stele3}
    environment: *environment

volumes:
  data1:
  data2:
  data3:
